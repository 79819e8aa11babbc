"""Caches of downloads and of compiled code. They hold no results, so all copies of a script share them in place.

``~/.cache`` as a whole is not one of them: some scripts keep their checkpoints there.
"""

from __future__ import annotations

import getpass
import os
import sys
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

DEFAULTS = {
    "HF_HOME": "{cache}/huggingface",
    "TORCH_HOME": "{cache}/torch",
    "TORCH_EXTENSIONS_DIR": "{cache}/torch_extensions",
    "UV_CACHE_DIR": "{cache}/uv",
    "TRITON_CACHE_DIR": "{home}/.triton/cache",
    "CUDA_CACHE_PATH": "{home}/.nv/ComputeCache",
}
"""Places of caches by the variable that moves them."""
FURTHER_VARIABLES = (
    "HF_HUB_CACHE",
    "HF_DATASETS_CACHE",
    "HF_XET_CACHE",
    "JAX_COMPILATION_CACHE_DIR",
    "NUMBA_CACHE_DIR",
    "TORCHINDUCTOR_CACHE_DIR",
    "PYTHONPYCACHEPREFIX",
)


def cache_folders(environment: Mapping[str, str], cwd: str) -> dict[str, str]:
    """Return the caches' real paths by variable; they need not exist. None contains the working folder ``cwd``."""
    home = environment.get("HOME") or os.path.expanduser("~")
    cache = environment.get("XDG_CACHE_HOME") or f"{home}/.cache"
    folders = {name: default.format(home=home, cache=cache) for name, default in DEFAULTS.items()}
    with suppress(KeyError, OSError):  # a container's user may have no name
        folders["TORCHINDUCTOR_CACHE_DIR"] = f"{tempfile.gettempdir()}/torchinductor_{getpass.getuser()}"
    if sys.platform == "darwin" and (temporary := Path(tempfile.gettempdir())).name == "T":
        folders["DARWIN_USER_CACHE_DIR"] = str(temporary.with_name("C"))  # Metal's shaders
    folders |= {name: environment[name] for name in (*DEFAULTS, *FURTHER_VARIABLES) if environment.get(name)}
    real = {name: os.path.realpath(os.path.join(cwd, path)) for name, path in folders.items() if "://" not in path}
    return {name: path for name, path in real.items() if not Path(cwd).is_relative_to(path)}
