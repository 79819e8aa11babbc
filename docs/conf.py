"""Settings of Sphinx, which builds the manual as a site that needs no network: ``make docs``.

The navigation is made from the lists of links in ``index.md``; a page that is not there comes last.
The API reference is made from the package's lists of public names, and the notebooks are shown as they are stored.
"""

import inspect
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import nbformat
from docutils.utils.math.latex2mathml import tex2mathml
from sphinx.application import Sphinx

import workbench as wb
import workbench_loop as wl
from workbench.analysis.accessor import TapeAnalyses
from workbench.config.completion import drop_offered_keywords
from workbench.replay.exact import replay
from workbench.utils.signatures import read_signature
from workbench.views.sharing.scenes import scenes_file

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

API_PAGE = "reference/api"
NOTEBOOKS_PAGE = "analyse/notebooks"
NOTEBOOKS = Path(__file__).parents[1] / "notebooks"
SCENES_FRAME = """```{raw} html
<style>
body[data-theme="light"] iframe { color-scheme: light; }
body[data-theme="dark"] iframe { color-scheme: dark; }
</style>
<iframe src="scenes.html" title="five scenes of the demo tape" style="width: 100%; height: 770px; border: 0"></iframe>
```"""


def embed_scenes(app: Sphinx, name: str, source: list[str]) -> None:
    """Put the scenes themselves in the place of their animation, which is for readers of the plain page."""
    if name == root_doc:
        source[0] = re.sub(r"!\[[^]]*\]\(pictures/scenes\.gif\)", SCENES_FRAME, source[0])


def write_scenes(app: Sphinx, error: Exception | None) -> None:
    """Write the file that the start page of the dashboard shows too."""
    if error is None:
        Path(app.outdir, "scenes.html").write_text(scenes_file(), encoding="utf-8")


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
    # As an attribute of workbench it is a callable package, which autodoc would take for a module.
    functions = {"replay": replay}
    sections = {
        "`wb`": [functions.get(public) or getattr(wb, public) for public in wb.__all__],
        "`tape.wb`": [TapeAnalyses],
        "`wb.views`": [getattr(wb.views, public) for public in wb.views.__all__],
        "`wb.testing`": [getattr(wb.testing, public) for public in wb.testing.__all__],
        "`wl`": [getattr(wl, public) for public in wl.__all__],
    }
    for title, members in sections.items():
        for member in members:
            if hasattr(member, "_UNLISTED"):  # autodoc reads `dir`, which is short for the sake of Tab
                member._UNLISTED = frozenset()
            hide_offered_settings(member)
        source[0] += f"\n## Details of {title}\n\n```{{eval-rst}}\n{autodoc_directives(members)}\n```\n"


def hide_offered_settings(member: Any) -> None:
    """Keep ``**settings`` short in a function, or in the methods of a class; the settings have a page of their own.

    No event of autodoc comes early enough: it first matches a signature with the defaults in the source.
    """
    if inspect.isclass(member):
        for _name, method in inspect.getmembers(member, inspect.isfunction):
            hide_offered_settings(method)
    elif inspect.isfunction(member) and "__signature__" in vars(member):
        member.__signature__ = drop_offered_keywords(read_signature(member))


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


def add_notebooks(app: Sphinx, name: str, source: list[str]) -> None:
    """Add the cells of all notebooks, with their stored outputs, to the page that lists them."""
    if name != NOTEBOOKS_PAGE:
        return
    for path in sorted(NOTEBOOKS.glob("*.ipynb")):
        app.env.note_dependency(path)
        for cell in nbformat.read(path, as_version=4).cells:
            source[0] += "".join(f"\n{block}\n" for block in markdown_blocks(cell))


def as_mathml(formula: re.Match[str]) -> str:
    """Return a formula between dollar signs as MathML, which a browser sets without a script."""
    return re.sub(r"\n\s*", "", tex2mathml(formula[2], formula[1] == "$$"))


def markdown_blocks(cell: nbformat.NotebookNode) -> Iterator[str]:
    """Yield a cell and its outputs as Markdown, with headings one level lower."""
    if cell.cell_type == "markdown":
        text = re.sub(r"(\$\$?)([^$]+)\1", as_mathml, re.sub(r"^#", "##", cell.source, flags=re.MULTILINE))
        for name, data in cell.get("attachments", {}).items():
            text = text.replace(f"attachment:{name}", f"data:image/png;base64,{data['image/png']}")
        yield text
        return
    yield f"```python\n{cell.source}\n```"
    for output in cell.outputs:
        data = output.get("data", {})
        if "image/png" in data and "text/html" not in data:  # the HTML of a timeline holds its picture
            yield f"![Figure of the cell above](data:image/png;base64,{data['image/png'].strip()})"
        elif "text/html" in data:
            yield f"```{{raw}} html\n{data['text/html']}\n```"
        elif "text/markdown" in data:
            yield data["text/markdown"]
        else:
            yield f"```text\n{output.get('text') or data['text/plain']}\n```"


def setup(app: Sphinx) -> None:
    """Register the hooks."""
    app.connect("source-read", add_navigation)
    app.connect("source-read", embed_scenes)
    app.connect("build-finished", write_scenes)
    app.connect("source-read", add_api)
    app.connect("source-read", add_notebooks)
