"""The client's contact with a copy's view of the files.

The view is the package ``workbench_files``, which the workbench's ``sitecustomize`` installs. It shows a copy the files
as they were when the run began, and can keep its changes private. Outside a run it is missing, and these functions then
do nothing.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable

VIEW_VARIABLE = "WORKBENCH_FILES"


def is_view_busy() -> bool:
    """Return whether this thread's present access to a file is the view's own, and not the script's."""
    redirectors = getattr(sys.modules.get("workbench_files.install"), "redirectors", None)
    return bool(redirectors and redirectors[0].is_busy)


def list_loaded_paths() -> list[str]:
    """Return the absolute paths of the last files that the script has read, also through libraries in native code."""
    redirection = sys.modules.get("workbench_files.redirection")
    return list(dict.fromkeys(getattr(redirection, "recent_loads", ())))


def watch_loads(listener: Callable[[str, str, int], None]) -> None:
    """Call ``listener(path, real_path, changed_ns)`` before an unchanged file is opened.

    ``path`` is the one that the script has given. ``real_path`` is where the view leads, and what the audit event has.
    """
    redirection = sys.modules.get("workbench_files.redirection")
    getattr(redirection, "load_listeners", []).append(listener)


def install_view() -> None:
    """Install the view late: under ``python -I``, or under a launcher that has set ``PYTHONPATH`` anew."""
    if VIEW_VARIABLE in os.environ and "workbench_files.install" not in sys.modules:
        sys.path.append(json.loads(os.environ[VIEW_VARIABLE])["code"])
        from workbench_files.install import install  # type: ignore[import-not-found]

        install()
