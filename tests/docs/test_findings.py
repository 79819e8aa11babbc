"""The page of findings says what its results file holds."""

from __future__ import annotations

from pathlib import Path

from docs.make.findings import DOCS, write_page
from docs.make.science import Results


def test_the_page_and_its_figures_are_those_of_the_results(tmp_path: Path) -> None:
    (tmp_path / "pictures").mkdir()
    (tmp_path / "results").mkdir()
    write_page(Results(), tmp_path)
    for made in [tmp_path / "results" / "findings.md", *(tmp_path / "pictures").iterdir()]:
        kept = DOCS / made.relative_to(tmp_path)
        assert kept.read_bytes() == made.read_bytes(), f"{kept} is old: python -m docs.make.science page"
