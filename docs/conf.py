"""Settings of Sphinx, which builds the manual as a site that needs no network: ``make docs``.

The navigation is made from the lists of links in ``index.md``; a page that is not there comes last.
"""

from __future__ import annotations

import re

from sphinx.application import Sphinx

project = "workbench"
extensions = ["myst_parser"]
root_doc = "index"
exclude_patterns = ["make"]
html_theme = "furo"
html_title = "workbench"
html_copy_source = False
html_show_copyright = False
html_show_search_summary = False  # a browser loads no summaries from files
myst_heading_anchors = 3
suppress_warnings = ["myst.xref_missing"]  # links to files outside docs/, which tests/docs checks


def add_navigation(app: Sphinx, name: str, source: list[str]) -> None:
    """Add hidden tables of contents to the first page, one for each of its sections."""
    if name != root_doc:
        return
    pages = set(app.env.found_docs) - {root_doc}
    parts = []
    for section in re.split(r"^## ", source[0], flags=re.MULTILINE)[1:]:
        linked = re.findall(r"^- \[[^]]+\]\(([\w/-]+)\.md\)", section, flags=re.MULTILINE)
        parts.append((section.splitlines()[0], linked))
        pages -= set(linked)
    parts.append(("More", sorted(pages)))
    source[0] += "".join(
        f"\n```{{toctree}}\n:hidden:\n:caption: {title}\n\n" + "\n".join(linked) + "\n```\n"
        for title, linked in parts
        if linked
    )


def setup(app: Sphinx) -> None:
    """Register the hook."""
    app.connect("source-read", add_navigation)
