"""Use of lm-eval in the caller's process, which is left as it was."""

import os
import random
import sys
import warnings
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import lru_cache, partialmethod
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch

import numpy as np

from workbench.errors import ConfigError

VARIABLES_OF_IMPORT = ("HF_XET_HIGH_PERFORMANCE", "HF_HUB_ENABLE_HF_TRANSFER")
"""Environment variables that importing lm-eval sets."""


class GlobalRandomState(NamedTuple):
    """The states of the global generators of Python and numpy, from which some tasks shuffle their choices."""

    python: Any
    numpy: Any

    @classmethod
    def read(cls) -> GlobalRandomState:
        return cls(python=random.getstate(), numpy=np.random.get_state())

    def restore(self) -> None:
        random.setstate(self.python)
        np.random.set_state(self.numpy)


def import_lm_eval() -> None:
    """Import lm-eval without its changes to the environment and the warning filters; `ConfigError` if it is missing."""
    unset = [name for name in VARIABLES_OF_IMPORT if name not in os.environ]
    try:
        with warnings.catch_warnings():
            import lm_eval.evaluator  # noqa: F401
    except ImportError as error:
        advice = f"in the workbench's folder, type {sys.executable} -m pip install '.[tasks]'"
        line = f"task scores need the extra tasks, which has lm-eval ({error}); {advice}"
        raise ConfigError(line, code="missing_extra", key="tasks") from error
    finally:
        for name in unset:
            os.environ.pop(name, None)


@contextmanager
def contain_lm_eval(is_sandboxed: bool) -> Iterator[None]:
    """Run lm-eval without its progress bars and prints, and restore the global generators afterwards.

    With ``is_sandboxed``, a task's Jinja templates cannot reach Python's objects, through which they could run code.
    """
    import datasets
    import lm_eval.api.metrics
    import lm_eval.utils
    from tqdm import tqdm

    # lm-eval would compile a template anew for each document.
    templates = SimpleNamespace(from_string=lru_cache(maxsize=None)(_make_environment(is_sandboxed).from_string))
    with ExitStack() as undo:
        undo.callback(GlobalRandomState.read().restore)
        undo.enter_context(patch.object(lm_eval.utils, "env", templates))
        undo.enter_context(patch.object(lm_eval.api.metrics, "print", lambda *_: None, create=True))
        undo.enter_context(patch.object(tqdm, "__init__", partialmethod(tqdm.__init__, disable=True)))
        undo.enter_context(patch.object(tqdm, "monitor_interval", 0))  # even a disabled bar would leave a thread
        # Otherwise even a local file is reported to a download counter on the internet.
        undo.enter_context(patch.object(datasets.config, "HF_UPDATE_DOWNLOAD_COUNTS", False))
        if not os.environ.get("DISABLE_MULTIPROC"):  # a bootstrap would fork, which JAX's threads do not survive
            os.environ["DISABLE_MULTIPROC"] = "1"
            undo.callback(os.environ.pop, "DISABLE_MULTIPROC", None)
        yield


def _make_environment(is_sandboxed: bool) -> Any:
    """Return lm-eval's Jinja environment, or a sandbox with the same options and filters."""
    from jinja2.sandbox import SandboxedEnvironment
    from lm_eval.utils import env

    if not is_sandboxed:
        return env
    sandbox = SandboxedEnvironment(undefined=env.undefined, keep_trailing_newline=env.keep_trailing_newline)
    sandbox.filters.update(env.filters)
    return sandbox
