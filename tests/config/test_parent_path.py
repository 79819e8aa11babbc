"""A part whose module lies in a folder that a notebook has added to its path."""

import sys

from workbench.config.custom_code.loading import execute
from workbench.utils.environ import PARENT_PATH, child_environment

SOURCE = "import far_module\n\n\ndef width():\n    return far_module.WIDTH\n"


def test_a_child_finds_the_modules_of_a_part_on_the_path_of_its_parent(tmp_path, monkeypatch):
    (tmp_path / "far_module.py").write_text("WIDTH = 7\n")
    monkeypatch.setattr(sys, "path", [*sys.path, str(tmp_path)])
    environment = child_environment()
    assert str(tmp_path) not in environment["PYTHONPATH"]  # where it could hide a module of Python's own

    sys.path.pop()
    monkeypatch.setenv(PARENT_PATH, environment[PARENT_PATH])
    assert execute("width", SOURCE)() == 7
    del sys.modules["far_module"]
