"""Stand-ins for the inputs of stored results, which a test can change one at a time."""

from types import SimpleNamespace

import pytest

from workbench.host import libraries
from workbench.sweeps import recording
from workbench.tape import validity
from workbench.training.devices.workload import Workload


class Changes:
    """A method for each change. ``engine`` stands for the workbench's source, and ``helper`` for a user's file."""

    def __init__(self, folder, monkeypatch):
        self._monkeypatch = monkeypatch
        self.engine = folder / "engine.py"
        self.engine.write_text("RATE = 1\n")
        self.helper = folder / "helper.txt"
        self.helper.write_text("0.1")
        monkeypatch.setattr(validity, "source_files", lambda: [str(self.engine)])
        monkeypatch.setattr(recording, "loaded_software", validity.software)  # as in a new worker

    def nothing(self):
        self.helper.write_text(self.helper.read_text())

    def comment(self):
        self.engine.write_text('"""The engine."""\n\n# why\nRATE = 1  # per step\n')

    def arithmetic(self):
        self.engine.write_text("RATE = 0.5\n")

    def library(self):
        self._monkeypatch.setattr(libraries, "_read_versions", lambda stamps: dict.fromkeys(libraries.LIBRARIES, "99"))

    def file(self):
        self.helper.write_text("1.25")

    def devices(self):
        self._monkeypatch.setattr(Workload, "devices", (SimpleNamespace(name="Tesla T4"),))


HITS = ("nothing", "comment")


@pytest.fixture
def changes(tmp_path, monkeypatch):
    return Changes(tmp_path, monkeypatch)
