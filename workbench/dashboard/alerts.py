"""Alerts that leave the server: how runs have ended, and the delivery to a command or a webhook."""

import json
import logging
import shlex
import subprocess
import time
from http.client import HTTPException
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from workbench.protocol.divergence import FAILED
from workbench.tape.run_folder import OUTCOME_FILE, RunFolder, is_written, read_outcome
from workbench.utils.files import typed
from workbench.views.status import Alert

logger = logging.getLogger(__name__)

NOTIFY_LIMIT_S = 20.0


def notify(target: str, run: str, alert: Alert) -> None:
    """Send an alert; a failure is logged.

    Parameters
    ----------
    target : str
        An address that gets JSON with ``run``, ``kind``, ``learner`` and ``text``, or a command that gets one line as
        its last argument.
    run : str
        Name of the run, as in addresses.
    alert : Alert
    """
    try:
        if target.startswith(("http://", "https://")):
            body = json.dumps({"run": run, "kind": alert.kind, "learner": alert.learner, "text": alert.text}).encode()
            with urlopen(Request(target, body, {"Content-Type": "application/json"}), timeout=NOTIFY_LIMIT_S):
                return
        subprocess.run([*shlex.split(target), f"{run}: {alert.text}"], timeout=NOTIFY_LIMIT_S, check=True)
    except HTTPError as response:
        with response:
            logger.warning("the alert of %s was not sent: %s", run, response)
    except (OSError, ValueError, HTTPException, subprocess.SubprocessError) as error:
        logger.warning("the alert of %s was not sent: %s", run, _describe_failure(error))


def _describe_failure(error: Exception) -> str:
    """Return why an alert was not sent, without its target: the address of a webhook is a key."""
    if isinstance(error, subprocess.CalledProcessError):
        return f"its command ended with exit code {error.returncode}"
    if isinstance(error, OSError):  # it names at most a program
        return str(error)
    return type(error).__name__


class EndWatch:
    """Finds runs that have ended badly since it was made, from their folders alone.

    A run that is killed sends no status, and one that fails at its start may never have been watched.
    """

    def __init__(self) -> None:
        self._since_s = time.time()
        self._running: set[Path] = set()
        self._suspected: set[Path] = set()
        self._judged: set[tuple[int, float]] = set()  # inode of the folder, which survives a rename, and its last write

    def check(self, path: Path) -> Alert | None:
        """Return the alert of a run that has newly ended with an error, once."""
        folder = RunFolder(path)
        if is_written(folder):
            self._running.add(path)
            self._suspected.discard(path)
            return None
        written_s = 0.0
        for file in (folder.journal, path / OUTCOME_FILE):
            if file.exists():
                written_s = max(written_s, file.stat().st_mtime)
        end = (path.stat().st_ino, written_s)
        if path not in self._running and (written_s < self._since_s or end in self._judged):
            return None
        if read_outcome(path) is None and path not in self._suspected:
            # A run that is being resumed looks the same for a moment, so the next check decides.
            self._suspected.add(path)
            return None
        self._running.discard(path)
        self._suspected.discard(path)
        self._judged.add(end)
        return _read_end_alert(folder)


def _read_end_alert(folder: RunFolder) -> Alert | None:
    from workbench.analysis.run_summary import CUT_OFF
    from workbench.dashboard.live.run_state import read_final_results

    died = Alert("died", -1, f"the run has died; continue it: workbench resume {typed(folder.path)}")
    if outcome := read_outcome(folder.path):
        code, line = outcome
        if not code:
            return None
        return Alert("failed", -1, f"the run has ended with exit code {code}: {line or 'it failed'}")
    if folder.supervisor_lock.exists():
        return died
    results = read_final_results(folder.path)  # a run in virtual time leaves no outcome
    if results.reason in FAILED:
        return Alert("failed", -1, f"the run has {results.reason} after {results.merges:,} merges")
    if results.state == CUT_OFF:
        return died
    return None
