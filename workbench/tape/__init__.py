"""Event tape: journal, recorder, store and the xarray accessor ``.wb``.

A run appends records to the `journal`; the `recorder` turns them into the tables of `schema` in the `store`; `reader`
opens those, and `accessor` navigates them. `run_folder` has the layout of a run on disk.

Names load their module at first use, so a process that only appends to a journal loads no store.
"""

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from workbench.tape.accessor import TapeAccessor
    from workbench.tape.errors import StorageFull, TapeError
    from workbench.tape.journal.file import Input, JournalContents, JournalWriter, read_header, read_journal
    from workbench.tape.reader import open_tape
    from workbench.tape.recorder import Recorder, drain_interval_s, rebuild_tape
    from workbench.tape.run_files import config_difference
    from workbench.tape.run_folder import RunFolder, being_written, create_run_folder, open_run_folder
    from workbench.tape.schema import SCHEMA_VERSION

__all__ = [
    "SCHEMA_VERSION",
    "Input",
    "JournalContents",
    "JournalWriter",
    "Recorder",
    "RunFolder",
    "StorageFull",
    "TapeAccessor",
    "TapeError",
    "being_written",
    "config_difference",
    "create_run_folder",
    "drain_interval_s",
    "open_run_folder",
    "open_tape",
    "read_header",
    "read_journal",
    "rebuild_tape",
]

_MODULES = {
    "accessor": ("TapeAccessor",),
    "errors": ("StorageFull", "TapeError"),
    "journal.file": ("Input", "JournalContents", "JournalWriter", "read_header", "read_journal"),
    "reader": ("open_tape",),
    "recorder": ("Recorder", "drain_interval_s", "rebuild_tape"),
    "run_files": ("config_difference",),
    "run_folder": ("RunFolder", "being_written", "create_run_folder", "open_run_folder"),
    "schema": ("SCHEMA_VERSION",),
}
_HOMES = {name: module for module, names in _MODULES.items() for name in names}


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module 'workbench.tape' has no attribute {name!r}; it has {', '.join(__all__)}")
    value = getattr(importlib.import_module(f"workbench.tape.{_HOMES[name]}"), name)
    globals()[name] = value
    return value
