"""Commands and code blocks of the README and the manual."""

import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
PAGES = (ROOT / "README.md", ROOT / "CHANGELOG.md", ROOT / "CONTRIBUTING.md", *sorted((ROOT / "docs").rglob("*.md")))
MADE = tuple(page.stem for page in PAGES if "This page is generated from the code" in page.read_text(encoding="utf-8"))
"""Pages made from the code: they hold no commands of their own."""
PROGRAMS = ("workbench", "make", "python", "panel", ".", "pip")
FENCE = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


class Block(NamedTuple):
    """One block of a page.

    Attributes
    ----------
    kind : str
        ``shell``, or the word behind the fence: ``python`` runs, ``py`` is a fragment that does not run alone.
    text : str
    """

    kind: str
    text: str


def blocks(page: Path) -> list[Block]:
    """Return the blocks of a page in order; indented lines that begin with a program's name are ``shell``."""
    text = page.read_text(encoding="utf-8")
    located = [(match.start(), Block(match[1], match[2])) for match in FENCE.finditer(text)]
    rest = FENCE.sub(lambda match: re.sub(r"[^\n]", " ", match[0]), text)
    for match in re.finditer(r"(?<=\n\n)((?: {4}.*\n)+)", rest):
        if match[1].split()[:1] and match[1].split()[0] in PROGRAMS:
            located.append((match.start(), Block("shell", match[1])))
    return [block for _, block in sorted(located)]


def commands(block: Block) -> list[str]:
    """Return the command lines of a shell block without their comments."""
    lines = (re.sub(r"\s+# .*", "", line).strip() for line in block.text.splitlines())
    return [line for line in lines if line]


def inline_commands(page: Path) -> list[str]:
    """Return commands of the workbench in running text and tables."""
    text = FENCE.sub("", page.read_text(encoding="utf-8"))
    return re.findall(r"`(workbench [a-z][^`]*)`", text)
