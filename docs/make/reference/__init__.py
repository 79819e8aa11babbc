"""Reference pages from the code itself: ``make reference`` writes them, and a test fails when they are old."""

import os
import re
from unittest.mock import patch

from docs.make.reference import (
    api,
    caveats,
    commands,
    context,
    differences,
    fault_kinds,
    methods,
    parts,
    refusals,
    rule_revisions,
    settings,
    status,
    tape,
    variables,
)

HELP_WIDTH = "100"
PAGES = {
    "reference/methods": methods.methods,
    "reference/parts": parts.parts,
    "reference/commands": commands.commands,
    "reference/settings": settings.settings,
    "faults/fault-kinds": fault_kinds.fault_kinds,
    "reference/tape": tape.tape,
    "reference/tables": api.tables,
    "reference/api": api.api,
    "reference/caveats": caveats.caveats,
    "reference/differences": differences.differences,
    "reference/status": status.status,
    "reference/context": context.context,
    "reference/variables": variables.variables,
    "reference/refusals": refusals.refusals,
    "reference/rule-revisions": rule_revisions.rule_revisions,
}
"""Page of ``docs/`` and the function that makes it."""


def made(name: str) -> str:
    """Return a page as it should be now."""
    with patch.dict(os.environ, COLUMNS=HELP_WIDTH, NO_COLOR="1"):  # argparse breaks its lines by them
        text = "\n".join(PAGES[name]())
    return re.sub(r" +$", "", text, flags=re.MULTILINE).strip() + "\n"
