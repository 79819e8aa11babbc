"""Environment variables of a script's copies."""

import os
from pathlib import Path

from workbench.training.devices.environment import PLATFORMS, thread_variables
from workbench.training.devices.process_setup import FRACTION
from workbench.utils.call_scope import work_environment
from workbench.utils.environ import MALLOC_ADVICE, user_environment

PACKAGE = Path(__file__).resolve().parents[2]
CLIENT_PATH = PACKAGE / "examples" / "client"
"""Folder that holds `workbench_loop` and nothing else."""
THREAD_VARIABLES = ("OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS", "PJRT_NPROC")
ALLOCATOR_SETTINGS = {name: MALLOC_ADVICE[name] for name in ("MALLOC_MMAP_THRESHOLD_", "MALLOC_TRIM_THRESHOLD_")}
"""Without these a step's temporaries are faulted in again at each step. One arena would slow a script's threads."""


def script_environment(threads: int | None) -> dict[str, str]:
    """Return the user's variables, with the accelerators of this process and the client on the path.

    Bits depend on the number of ``threads``, so it is that of the run in every process, a replay too. A variable that
    the user has set wins.
    """
    chosen = user_environment()
    environment = {name: value for name, value in work_environment().items() if MALLOC_ADVICE.get(name) != value}
    for name in (PLATFORMS, *thread_variables(1)):  # set for this process, which computes nothing for the script
        if name in chosen:
            environment[name] = chosen[name]
        else:
            environment.pop(name, None)
    if FRACTION in environment and FRACTION not in chosen:  # jaxlib raises if a script adds this other name to it
        environment["XLA_PYTHON_CLIENT_MEM_FRACTION"] = environment.pop(FRACTION)
    environment = ALLOCATOR_SETTINGS | environment
    if threads is not None:
        environment = dict.fromkeys(THREAD_VARIABLES, str(threads)) | environment
    # The folder of the workbench may be the site-packages of another Python.
    paths = [path for path in chosen.get("PYTHONPATH", "").split(os.pathsep) if path not in ("", str(PACKAGE.parent))]
    environment["PYTHONPATH"] = os.pathsep.join([str(CLIENT_PATH), *paths])
    return {"PYTHONUNBUFFERED": "1", **environment}  # else a killed copy's log would lack its last lines
