"""Runs and corpora that are recorded once in a test session, whichever files and workers use them."""

import fcntl
import shutil


class SharedRuns:
    """Store in ``root``, which all workers see. ``new_folder(name)`` makes an empty folder for one user."""

    def __init__(self, root, new_folder):
        self.root = root
        self.new_folder = new_folder
        root.mkdir(exist_ok=True)

    def original(self, name, record):
        """Return the folder that ``record(folder)`` filled for the first caller. Nobody may change it."""
        folder = self.root / name
        complete = self.root / f"{name}.complete"
        with (self.root / f"{name}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not complete.exists():
                shutil.rmtree(folder, ignore_errors=True)  # an earlier attempt may have failed halfway
                folder.mkdir()
                record(folder)
                complete.touch()
        return folder

    def copy(self, name, record):
        """Return a copy of that folder. A run needs one, because even its readers store results in it."""
        return shutil.copytree(self.original(name, record), self.new_folder(name), dirs_exist_ok=True)
