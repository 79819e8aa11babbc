"""The manual is whole: reference pages are new, links lead somewhere, and quoted output is real."""

import re
from pathlib import Path

import pytest

import workbench as wb
from docs.make.reference import PAGES as REFERENCE
from docs.make.reference import made
from tests.docs.blocks import FENCE, PAGES, ROOT, blocks
from workbench.cli.main import main


@pytest.mark.parametrize("name", REFERENCE)
def test_a_reference_page_is_what_the_code_says(name: str) -> None:
    written = (ROOT / "docs" / f"{name}.md").read_text(encoding="utf-8")
    # Versions of Python break the lines of a usage differently.
    same = written.split() == made(name).split()
    assert same, f"docs/{name}.md is old: type make reference (python -m docs.make.reference)"


def anchors(page: Path) -> set[str]:
    """Return the anchors of a page's headings, as GitHub makes them."""
    text = FENCE.sub("", page.read_text(encoding="utf-8"))
    titles = re.findall(r"^#+ (.+)$", text, flags=re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_links_and_pictures_lead_somewhere(page: Path) -> None:
    text = FENCE.sub("", page.read_text(encoding="utf-8"))
    for link in re.findall(r"\]\(([^)\s]+)\)", text):
        if link.startswith("https://"):
            continue
        name, _, anchor = link.partition("#")
        target = page.parent / name if name else page
        assert target.is_file(), link
        assert not anchor or anchor in anchors(target), link


def test_code_cites_pages_and_headings_that_exist() -> None:
    for path in (ROOT / "workbench").rglob("*.py"):
        text = " ".join(path.read_text(encoding="utf-8").split())
        for name, heading in re.findall(r'docs/([\w/-]+)\.md(?:, "([^"]+)")?', text):
            page = ROOT / "docs" / f"{name}.md"
            assert page.is_file(), f"{path.name} cites docs/{name}.md"
            titles = re.findall(r"^#+ (.+)$", page.read_text(encoding="utf-8"), flags=re.MULTILINE)
            assert not heading or heading in titles, f"{path.name} cites {heading!r} of docs/{name}.md"


def test_the_architecture_names_files_that_exist() -> None:
    text = (ROOT / "docs" / "design" / "architecture.md").read_text(encoding="utf-8")
    names = re.findall(r"`(\w[\w/]*/(?:\w+\.py)?)`", text)
    assert len(names) > 50
    assert [name for name in names if not any((root / name).exists() for root in (ROOT, ROOT / "workbench"))] == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_paths_of_the_repository_exist(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    paths = re.findall(r"(?<=[` ])(?:workbench|tests|apps|docs|\.ci)/[a-z_0-9/.-]*[a-z/](?=[` :])", text)
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_quoted_output_is_that_of_the_demo_tape(capsys: pytest.CaptureFixture[str]) -> None:
    demo = ROOT / "data" / "demo-tape"
    assert main(["inspect", str(demo)]) == 0
    print(wb.open_tape(demo).wb.why(14))
    output = " ".join(capsys.readouterr().out.split())
    for name in ("docs/start/tutorial.md", "docs/analyse/replay.md"):
        quoted = next(block.text for block in blocks(ROOT / name) if block.kind == "text")
        assert [line for line in quoted.splitlines() if " ".join(line.split()) not in output] == [], name
    # The README quotes a run of real processes, whose figures vary, so only the labels of its rows can be compared.
    quoted = next(block.text for block in blocks(ROOT / "README.md") if block.kind == "text")
    labels = re.findall(r"^([a-z][a-z ]*?)  ", quoted, flags=re.MULTILINE)
    assert labels and [label for label in labels if label not in output] == []
