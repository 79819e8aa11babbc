"""Caches of downloads and of compiled code. They hold no results, so all copies of a script share them in place.

``~/.cache``, ``HF_HOME`` and ``TORCH_HOME`` as a whole are no caches: some scripts keep their checkpoints there.
"""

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
    "PYTORCH_KERNEL_CACHE_PATH": "{cache}/torch/kernels",
    "TORCH_EXTENSIONS_DIR": "{cache}/torch_extensions",
    "UV_CACHE_DIR": "{cache}/uv",
    "WANDB_CACHE_DIR": "{cache}/wandb",
    "TRITON_CACHE_DIR": "{home}/.triton/cache",
    "CUDA_CACHE_PATH": "{home}/.nv/ComputeCache",
}
"""Places of the libraries' folders by the variable that moves them."""
SUBFOLDERS = {
    # From huggingface_hub/constants.py, datasets/config.py and evaluate/config.py.
    "HF_HOME": ("hub", "xet", "assets", "datasets", "modules", "evaluate", "metrics"),
    "TORCH_HOME": ("hub",),  # torch.hub.get_dir
}
"""The caches within those folders that hold other things too."""
FURTHER_VARIABLES = (
    "HF_HUB_CACHE",
    "HUGGINGFACE_HUB_CACHE",
    "HF_XET_CACHE",
    "HF_ASSETS_CACHE",
    "HF_DATASETS_CACHE",
    "HF_MODULES_CACHE",
    "HF_EVALUATE_CACHE",
    "HF_METRICS_CACHE",
    "TRANSFORMERS_CACHE",
    "JAX_COMPILATION_CACHE_DIR",
    "NUMBA_CACHE_DIR",
    "TORCHINDUCTOR_CACHE_DIR",
    "PYTHONPYCACHEPREFIX",
)


class LibraryCaches:
    """The caches of a script with this ``environment`` and the working folder ``cwd``."""

    def __init__(self, environment: Mapping[str, str], cwd: str) -> None:
        self._environment = environment
        self._cwd = cwd
        self._home = environment.get("HOME") or os.path.expanduser("~")
        cache = environment.get("XDG_CACHE_HOME") or f"{self._home}/.cache"
        roots = {name: default.format(home=self._home, cache=cache) for name, default in DEFAULTS.items()}
        with suppress(KeyError, OSError):  # a container's user may have no name
            roots["TORCHINDUCTOR_CACHE_DIR"] = f"{tempfile.gettempdir()}/torchinductor_{getpass.getuser()}"
        if sys.platform == "darwin" and (temporary := Path(tempfile.gettempdir())).name == "T":
            roots["DARWIN_USER_CACHE_DIR"] = str(temporary.with_name("C"))  # Metal's shaders
        roots |= {name: environment[name] for name in (*DEFAULTS, *FURTHER_VARIABLES) if environment.get(name)}
        self._roots = {name: self._real_path(path) for name, path in roots.items() if "://" not in path}

    def folders(self) -> list[str]:
        """Return the caches' real paths; they need not exist. None contains the working folder."""
        whole = [root for name, root in self._roots.items() if name not in SUBFOLDERS]
        return [path for path in (*whole, *self._subfolders()) if not Path(self._cwd).is_relative_to(path)]

    def credentials(self) -> list[str]:
        """Return the files in which a login to Hugging Face or W&B stores its key. No run's folder may keep them."""
        token = self._environment.get("HF_TOKEN_PATH") or f"{self._roots.get('HF_HOME')}/token"
        netrc = self._environment.get("NETRC") or "~/.netrc"
        return list(map(self._real_path, [token, os.path.join(os.path.dirname(token), "stored_tokens"), netrc]))

    def make_lasting(self) -> None:
        """Make the caches of downloads and those that a variable names, or each copy would fill its own."""
        for name, root in self._roots.items():
            if name in SUBFOLDERS or self._environment.get(name):
                with suppress(OSError):
                    os.makedirs(root)

    def provide_missing(self, scratch: str) -> dict[str, str]:
        """Make the caches within a library's folder; return variables that move the missing folders to ``scratch``.

        The kernel lets a guarded copy write only to folders that exist at its start.
        """
        for folder in self._subfolders():
            with suppress(OSError):
                os.mkdir(folder)
        return {name: f"{scratch}/{name}" for name, root in self._roots.items() if not os.path.isdir(root)}

    def _subfolders(self) -> list[str]:
        roots = self._roots.items()
        return [self._real_path(f"{root}/{entry}") for name, root in roots for entry in SUBFOLDERS.get(name, ())]

    def _real_path(self, path: str) -> str:
        expanded = self._home + path[1:] if path.startswith("~/") else path
        return os.path.realpath(os.path.join(self._cwd, expanded))
