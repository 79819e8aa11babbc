"""Refuse reads of ``script.command`` where a function of ``workbench/config/capabilities.py`` should be asked."""

import ast
from collections.abc import Iterator

from wording.source import Finding, SourceFile

KEY = "script.command"
OWNERS = (
    "workbench/config/",
    "workbench/training/script/",  # launches the command
    # These have the settings by key, and no configuration to ask about.
    "workbench/algorithms/dry_run.py",
    "workbench/dashboard/live/settings_form.py",
    "workbench/health/changes.py",
    # These show the command, or tell runs apart by it.
    "workbench/analysis/compare/settings.py",
    "workbench/dashboard/new/experiment.py",
    "workbench/sweeps/inputs.py",
    "workbench/sweeps/starts.py",
    # These remove its secrets from what they write.
    "workbench/exporters/redaction.py",
    "workbench/sweeps/results.py",
    "workbench/views/sharing/run_file.py",
)
"""Beginnings of the paths of the modules that need the words of the command."""


def check(source: SourceFile) -> Iterator[Finding]:
    """Yield a finding for each line of the package that reads the command outside of `OWNERS`."""
    if not source.path.startswith("workbench/") or source.path.startswith(OWNERS):
        return
    reads = [node for node in source.nodes if isinstance(node, ast.expr) and _reads_command(node)]
    for line in sorted({node.lineno for node in reads}):
        message = f"do not read {KEY}; ask workbench/config/capabilities.py for the ability that this code needs"
        yield Finding(source.path, line, "script-read", message)


def _reads_command(node: ast.expr) -> bool:
    match node:
        case ast.Attribute(attr="command", value=ast.Attribute(attr="script") | ast.Name(id="script")):
            return True
        case ast.Subscript(slice=key) | ast.Call(func=ast.Attribute(attr="get"), args=[key, *_]):
            return isinstance(key, ast.Constant) and key.value == KEY
    return False
