"""Run the notebooks and store their text and static figures: ``python -m docs.make.notebooks [PREFIX ...]``.

A stored notebook shows its results on GitHub, which runs no scripts. Only timelines keep theirs, beside their picture.
"""

import base64
import io
import os
import re
import sys
import tempfile
from pathlib import Path
from typing import Any

import nbformat
from nbclient import NotebookClient
from nbclient.exceptions import CellExecutionError

from docs.make import diagrams
from workbench.views.timeline_output import MARK

ROOT = Path(__file__).parents[2]
DPI = 110
COLOURS = 256
HTML_MAX = 12_000
"""Longest stored HTML [characters]; a longer output gives way to its plain text."""
TEXT_MAX = 2_500
"""Longest stored text [characters]; a longer one is cut."""
WIDGET = "application/vnd.jupyter.widget-view+json"
TIMEOUT_S = 1800
PRELUDE = f"""import sys
sys.path.append({str(ROOT)!r})
from docs.make.notebooks import display_statically
display_statically(get_ipython())"""
INTERACTIVE = "*Live controls appear here when you run this cell.*"


def display_statically(shell: Any) -> None:
    """Make a kernel show figures as PNG, an explorer as its timeline, and other Panel objects as a note."""
    import holoviews as hv
    import panel as pn
    from IPython.display import Image, display
    from PIL import Image as Pillow

    from workbench import views
    from workbench.dashboard.notebook import Explorer
    from workbench.views import static

    def show_figure(figure: Any) -> None:
        image = Pillow.open(io.BytesIO(static.render(figure, "png", dpi=DPI)))
        buffer = io.BytesIO()
        image.convert("RGB").quantize(COLOURS, Pillow.Quantize.MAXCOVERAGE).save(buffer, "png", optimize=True)
        display(Image(buffer.getvalue()))

    views.extension()  # the scripts go into this cell, which is not stored
    formatter = shell.display_formatter.ipython_display_formatter
    formatter.for_type(hv.core.Dimensioned, show_figure)
    for kind in (pn.viewable.Viewable, pn.viewable.Viewer):
        formatter.for_type(kind, lambda _: display({"text/markdown": INTERACTIVE}, raw=True))
    formatter.for_type(Explorer, lambda explorer: display(explorer._without_kernel(), raw=True))


def execute(client: NotebookClient, notebook: Any) -> None:
    client.nb = notebook
    client.reset_execution_trackers()
    for index, cell in enumerate(notebook.cells):
        client.execute_cell(cell, index)


def execute_code(client: NotebookClient, code: str) -> None:
    execute(client, nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(code)]))


def refresh(client: NotebookClient, path: Path) -> None:
    notebook = nbformat.read(path, as_version=4)
    execute(client, notebook)
    for count, cell in enumerate((cell for cell in notebook.cells if cell.cell_type == "code"), 1):
        cell.execution_count = count
        cell.outputs = [stored for output in cell.outputs if (stored := static_output(output))]
    attach_diagrams(notebook)
    notebook.metadata = {"kernelspec": notebook.metadata.kernelspec, "language_info": {"name": "python"}}
    nbformat.write(notebook, path)
    print(f"{path.name}: {path.stat().st_size / 1000:.0f} kB", flush=True)


def attach_diagrams(notebook: Any) -> None:
    """Store each diagram in the cell that shows it, so that a notebook needs no file beside it."""
    for cell in notebook.cells:
        if names := re.findall(r"\(attachment:([\w.]+)\)", cell.source):
            cell.attachments = {name: {"image/png": base64.b64encode(diagrams.render(name)).decode()} for name in names}


def static_output(output: Any) -> Any:
    """Return an output without paths of this machine, and without scripts but a timeline's; None if nothing remains."""
    if output.output_type == "stream":
        return nbformat.v4.new_output("stream", text=without_paths(output.text)) if output.name == "stdout" else None
    data = output.data
    html = output.data.get("text/html", "")
    if MARK in html:
        texts = {kind: without_paths(data[kind]) for kind in ("text/html", "text/plain") if kind in data}
        return nbformat.v4.new_output("display_data", {**texts, "image/png": data["image/png"]})
    if WIDGET in data or data.get("text/plain", "no text").strip() == "":  # a progress bar, and what it leaves
        return None
    if "image/png" in data:
        return nbformat.v4.new_output("display_data", {"image/png": data["image/png"]})
    if "<script" in html or any("holoviews" in kind or "javascript" in kind for kind in data):
        return None
    stored = {kind: without_paths(data[kind]) for kind in ("text/markdown", "text/plain") if kind in data}
    if len(stored.get("text/plain", "")) > TEXT_MAX:
        stored["text/plain"] = stored["text/plain"][:TEXT_MAX].rpartition("\n")[0] + "\n..."
    if 0 < len(re.sub(r'src="data:[^"]*"', "", html)) <= HTML_MAX:  # the figure of a card does not count
        stored["text/html"] = without_paths(html)
    return nbformat.v4.new_output("display_data", stored) if stored else None


def without_paths(text: str) -> str:
    text = re.sub(re.escape(tempfile.gettempdir()) + r"/tmp\w+", "runs", text)
    return text.replace(f"{ROOT}{os.sep}", "").replace(f"{Path.home()}{os.sep}", "~/")


def main(prefixes: list[str]) -> None:
    paths = [path for path in sorted(ROOT.glob("notebooks/*.ipynb")) if path.name.startswith(tuple(prefixes) or "")]
    if not paths:
        sys.exit(f"no notebook starts with {' or '.join(prefixes)}")
    failed = []
    client = NotebookClient(nbformat.v4.new_notebook(), timeout=TIMEOUT_S, record_timing=False, coalesce_streams=True)
    # One kernel for all: imports and compilation take most of a small run's time.
    with tempfile.TemporaryDirectory() as folder, client.setup_kernel(cwd=folder):
        execute_code(client, PRELUDE)
        for path in paths:
            try:
                refresh(client, path)
            except CellExecutionError as error:
                print(f"{path.name}: {error}", file=sys.stderr)
                failed.append(path.name)
            execute_code(client, "%reset -f")
    if failed:
        sys.exit(f"not refreshed: {', '.join(failed)}")


if __name__ == "__main__":
    main(sys.argv[1:])
