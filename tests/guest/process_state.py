"""The state of a process that its owner can notice, to read before a call and after it."""

import gc
import logging
import operator
import os
import random
import resource
import signal
import sys
import threading
import warnings

import holoviews as hv
import jax
import matplotlib
import numpy as np
import panel as pn
import psutil
import threadpoolctl
import xarray as xr
import zarr
from holoviews.core.data.interface import Interface
from jax._src import compilation_cache, xla_bridge

LIBRARIES = {
    *("jax", "flax", "optax", "xarray", "numpy", "pandas", "zarr", "icechunk"),
    *("holoviews", "panel", "bokeh", "param", "pyviz_comms", "matplotlib"),
    *("builtins", "os", "io", "pathlib", "shutil", "logging", "subprocess", "socket"),
}
ABSENT = "absent"
BLAS = threadpoolctl.ThreadpoolController()


def read_state():
    """Return the values of the process by name, such as ``environ:HOME``."""
    loggers = logging.root.manager.loggerDict | {"root": logging.root}
    groups = {
        "environ": dict(os.environ),
        "jax.config": jax.config.values,
        "jax": {"has_backend": xla_bridge.backends_are_initialized(), "compile_cache": compilation_cache._cache},
        "sys.path": {"folders": sys.path},
        "sys.meta_path": {type(finder).__module__: True for finder in sys.meta_path if is_ours(finder)},
        "signal": {number.name: signal.getsignal(number) for number in signal.Signals},
        "warnings": dict.fromkeys(map(repr, warnings.filters), True),
        "logger": {name: describe_logger(loggers[name]) for name in {"root", "workbench", *LIBRARIES} & loggers.keys()},
        "matplotlib": dict(dict.items(matplotlib.rcParams)),
        "holoviews": {"backend": hv.Store.current_backend, "datatypes": hv.Dataset.datatype},
        "holoviews.config": hv.config.param.values(),
        "holoviews.interface": Interface.interfaces,
        "panel.config": {name: getattr(pn.config, name) for name in pn.config.param},
        "xarray.options": dict(xr.get_options()),
        "zarr.config": zarr.config.config,
        "thread": {thread.name: type(thread) for thread in threading.enumerate() if not is_of_kernel(thread)},
        "process": {
            "children": len(psutil.Process().children()),
            "cwd": os.getcwd(),
            "nice": os.nice(0),
            "cores": os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else None,
            "open_files_limit": resource.getrlimit(resource.RLIMIT_NOFILE),
            "gc": (gc.isenabled(), gc.get_threshold(), gc.get_freeze_count() > 0),
            "switch_interval": sys.getswitchinterval(),
            "recursion_limit": sys.getrecursionlimit(),
            "streams": (id(sys.stdout), id(sys.stderr)),
            "excepthook": sys.excepthook,
            "random": hash(random.getstate()),
            "numpy.random": hash(np.random.get_state()[1].tobytes()),
            "numpy.errors": np.geterr(),
            "flushes_denormals": np.float32(1e-40) * np.float32(0.5) == 0,
            "blas_threads": [library["num_threads"] for library in BLAS.info()],
        },
    }
    return {f"{group}:{name}": repr(value) for group, values in groups.items() for name, value in values.items()}


def is_of_kernel(thread):
    """ZeroMQ starts a thread when a kernel sends its first large output."""
    return type(thread).__module__.startswith("zmq.")


def describe_logger(logger):
    if not isinstance(logger, logging.Logger):
        return None
    return logger.level, logger.propagate, len(logger.handlers)


def is_ours(value):
    """Return whether the workbench has defined a function, a class, or the class of an object or an accessor."""
    candidates = [value, type(value)]
    if isinstance(value, property):
        candidates.append(value.fget)
    if type(value).__name__ == "_CachedAccessor":
        candidates.append(value._accessor)
    if type(value) is type(is_ours):  # functools.wraps copies __module__
        return value.__globals__.get("__name__", "").startswith("workbench")
    return any(str(getattr(candidate, "__module__", "")).startswith("workbench") for candidate in candidates)


class LibraryMembers:
    """The members of other libraries' modules and classes. Libraries fill caches there, so only ours count."""

    def __init__(self):
        self._namespaces = {}
        self._last_values = {}
        self._ours = {}

    def read(self):
        """Return each member that the workbench has put there, by names such as ``member:xarray.Dataset.sel``."""
        for name in sys.modules.keys() - self._namespaces.keys():
            if name.partition(".")[0] in LIBRARIES:
                self._add_module(name)
        for name, namespace in self._namespaces.items():
            last_values = self._last_values.get(name, ())
            if len(last_values) == len(namespace) and all(
                map(operator.is_, last_values, namespace.values(), strict=True)
            ):
                continue
            members = dict(namespace)
            self._last_values[name] = tuple(members.values())
            self._ours[name] = [key for key, value in members.items() if is_ours(value)]
        return {f"member:{name}.{key}": "ours" for name, keys in self._ours.items() for key in keys}

    def _add_module(self, name):
        self._namespaces[name] = vars(sys.modules[name])
        for value in list(self._namespaces[name].values()):
            if issubclass(type(value), type) and str(value.__module__).partition(".")[0] in LIBRARIES:
                self._namespaces[f"{value.__module__}.{value.__name__}"] = vars(value)


def find_changes(before, after):
    """Return what differs between two states, as ``old -> new`` by name."""
    names = sorted(before.keys() | after.keys())
    pairs = {name: (before.get(name, ABSENT), after.get(name, ABSENT)) for name in names}
    return {name: f"{old[:200]} -> {new[:200]}" for name, (old, new) in pairs.items() if old != new}
