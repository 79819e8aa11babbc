"""The settings that ``workbench learner`` hands to the process that it turns into, without a learner's imports."""

import os
import sys
import tempfile
from typing import NoReturn

import msgspec

from workbench.utils.environ import child_environment
from workbench.utils.interpreter import python_command


class JoinSettings(msgspec.Struct, frozen=True):
    """Instructions for a standalone learner.

    ``config`` is TOML, ``address`` the syncer's ``tcp://HOST:PORT`` or the URL of its mirror, ``keys`` a folder, empty
    for none. The learner trains on for ``patience_s`` without a syncer, and then saves its state in ``orphans``. This
    is host number ``host`` of the learner's ``hosts``, whose first one is at ``coordinator``.
    ``as_json`` prints the outcome as JSON, ``debug`` shows the traceback of an error. ``sources`` are the custom
    parts that its command named, by digest, and ``array_folder`` has their arrays.
    """

    config: str
    learner: int
    address: str
    keys: str = ""
    patience_s: float = 600.0
    as_json: bool = False
    debug: bool = False
    host: int = 0
    hosts: int = 1
    coordinator: str = ""
    orphans: str = "runs/orphans"
    sources: dict[str, str] = {}
    array_folder: str = ""


def exec_learner(joining: JoinSettings) -> NoReturn:
    with tempfile.TemporaryFile() as file:
        file.write(msgspec.json.encode(joining))
        file.seek(0)
        os.set_inheritable(file.fileno(), True)
        environment = child_environment()
        # `execve` discards what Python has buffered.
        sys.stdout.flush()
        sys.stderr.flush()
        command = python_command("workbench.engine.remote.standalone_learner", str(file.fileno()))
        os.execve(command[0], command, environment)
