"""Settings of Sphinx, which builds the manual as a site that needs no network: ``make docs``.

The navigation is made from the lists of links in ``index.md``; a page that is not there comes last.
The API reference is made from the package's lists of public names.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterable
from typing import Any

from sphinx.application import Sphinx

import workbench as wb
from workbench.analysis.accessor import TapeAnalyses
from workbench.cluster_sim.sweeps import simulate
from workbench.replay.exact import replay

project = "workbench"
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
root_doc = "index"
exclude_patterns = ["make"]
html_theme = "furo"
html_title = "workbench"
html_copy_source = False
html_show_copyright = False
html_show_search_summary = False  # a browser loads no summaries from files
myst_heading_anchors = 3
suppress_warnings = ["myst.xref_missing"]  # links to files outside docs/, which tests/docs checks
add_module_names = False  # users import the names from workbench, not from the modules that define them
autodoc_typehints = "none"  # the docstrings give the types
autodoc_preserve_defaults = True
default_role = "code"
napoleon_google_docstring = False
napoleon_use_ivar = True  # else an attribute is described twice, in its class's docstring and as a member

API_PAGE = "reference/arguments"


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


def add_api(app: Sphinx, name: str, source: list[str]) -> None:
    """Add an autodoc directive for each public function and class to the API reference."""
    if name != API_PAGE:
        return
    # As attributes of workbench these two are callable packages, which autodoc would take for modules.
    functions = {"replay": replay, "simulate": simulate}
    sections = {
        "`import workbench as wb`": [functions.get(public) or getattr(wb, public) for public in wb.__all__],
        "`tape.wb`": [TapeAnalyses],
        "`wb.views`": [getattr(wb.views, public) for public in wb.views.__all__],
    }
    for title, members in sections.items():
        source[0] += f"\n## {title}\n\n```{{eval-rst}}\n{autodoc_directives(members)}\n```\n"


def autodoc_directives(members: Iterable[Any]) -> str:
    """Return the directives for the classes and functions among ``members``."""
    directives = []
    for member in members:
        if inspect.isclass(member):
            path = f"{member.__module__}.{member.__name__}"
            directives.append(f".. autoclass:: {path}\n   :members:\n   :inherited-members: BaseException, tuple")
        elif inspect.isfunction(member):
            directives.append(f".. autofunction:: {member.__module__}.{member.__name__}")
    return "\n\n".join(directives)


def setup(app: Sphinx) -> None:
    """Register the hooks."""
    app.connect("source-read", add_navigation)
    app.connect("source-read", add_api)
