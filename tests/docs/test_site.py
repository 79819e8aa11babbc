"""The manual builds as a site without warnings, with every public name and every notebook."""

import re
import subprocess
import sys

import pytest

import workbench as wb
import workbench_loop as wl
from tests.docs.blocks import ROOT
from workbench.views.sharing.scenes import scenes_file


@pytest.mark.usefixtures("real_processes")
def test_the_site_builds_with_the_api_reference_and_the_notebooks(tmp_path):
    command = [sys.executable, "-m", "sphinx", "--fail-on-warning", "--quiet", "docs", str(tmp_path)]
    build = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert build.returncode == 0, build.stderr

    assert '<iframe src="scenes.html"' in (tmp_path / "index.html").read_text(encoding="utf-8")
    assert (tmp_path / "scenes.html").read_text(encoding="utf-8") == scenes_file()

    page = (tmp_path / "reference" / "api.html").read_text(encoding="utf-8")
    documented = set(re.findall(r'id="workbench(?:_loop)?\.[\w.]*\.(\w+)"', page))
    public = {name for module in (wb, wb.views, wl) for name in module.__all__ if callable(getattr(module, name))}
    assert public | {"kill", "why", "staleness"} <= documented
    assert "<strong>worth</strong>" in page  # an argument of wb.plan, as napoleon renders it

    page = (tmp_path / "analyse" / "notebooks.html").read_text(encoding="utf-8")
    notebooks = [path.read_text(encoding="utf-8") for path in (ROOT / "notebooks").glob("*.ipynb")]
    sections = (ROOT / "docs" / "analyse" / "notebooks.md").read_text(encoding="utf-8").count("\n## ")
    assert page.count("<h2>") == sections + len(notebooks)
    assert page.count('display="block"') == sum(text.count('"$$') for text in notebooks)  # formulas
    pictures = page.count('src="data:image/png')
    assert pictures == sum(text.count('"image/png"') for text in notebooks)
