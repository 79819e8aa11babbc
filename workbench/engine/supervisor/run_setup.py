"""Facts about a run that are fixed before its first process starts."""

from pathlib import Path
from typing import NamedTuple

from workbench.config import RunConfig
from workbench.engine.remote.auth import Listening
from workbench.tape.run_folder import RunFolder


class RunSetup(NamedTuple):
    """Folders and settings of a run, and where its learners are."""

    folder: RunFolder
    runtime: Path  # folder with sockets and blocks
    config: RunConfig
    listening: Listening | None  # None if the supervisor forks the learners

    @property
    def is_remote(self) -> bool:
        """Whether the learners come over tcp: standalone, or from a Ray cluster."""
        return self.listening is not None

    @property
    def is_on_ray(self) -> bool:
        return self.listening is not None and bool(self.listening.on)

    @property
    def is_standalone(self) -> bool:
        """Whether the user starts the learners."""
        return self.is_remote and not self.is_on_ray
