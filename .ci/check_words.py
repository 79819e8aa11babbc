#!/usr/bin/env python3
"""Check the wording of all Python files: docstrings, names, packed lines and reads of a script's command.

The rules are in ``wording/``. Run by ``make check``; prints one line for each finding.
"""

import sys
from collections.abc import Iterator
from pathlib import Path

from wording import docstrings, names, packed_lines, script_reads
from wording.source import Finding, SourceFile

ROOT = Path(__file__).resolve().parent.parent
FOLDERS = ("workbench", "workbench_loop", "tests", "docs", "apps", "data", ".ci")


def findings(root: Path) -> Iterator[Finding]:
    """Yield the findings of all rules in a checkout."""
    classes: list[names.ClassDefinition] = []
    for folder in FOLDERS:
        for path in sorted((root / folder).rglob("*.py")):
            source = SourceFile(root, path)
            yield from docstrings.check(source)
            yield from names.check(source)
            yield from packed_lines.check(source)
            yield from script_reads.check(source)
            if folder == "workbench":
                classes += names.classes_of(source)
    yield from names.check_repeated(classes)


def main(root: Path = ROOT) -> int:
    """Print the findings; return 1 if there are any."""
    problems = sorted(findings(root))
    for problem in problems:
        print(f"{problem.path}:{problem.line}: {problem.message} [{problem.code}]")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
