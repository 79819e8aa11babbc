"""The manual builds as a site without warnings, and its API reference has every public name."""

from __future__ import annotations

import re
import subprocess
import sys

import workbench as wb
from tests.docs.blocks import ROOT


def test_the_site_builds_with_an_api_reference(tmp_path):
    command = [sys.executable, "-m", "sphinx", "--fail-on-warning", "--quiet", "docs", str(tmp_path)]
    build = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert build.returncode == 0, build.stderr

    page = (tmp_path / "reference" / "arguments.html").read_text(encoding="utf-8")
    documented = set(re.findall(r'id="workbench\.[\w.]*\.(\w+)"', page))
    public = {*wb.__all__, *wb.views.__all__} - {"__version__", "views"}
    assert public | {"kill", "why", "staleness"} <= documented
    assert "<strong>worth</strong>" in page  # an argument of wb.plan, as napoleon renders it
