"""The scope of a call that computes in its caller's process, such as a notebook's kernel.

A command or a worker owns its process, and sets all of it up. A call in any other process is a guest: its devices,
variables and JAX options hold in its own thread, until it returns. So code that computes asks `work_devices` and
`work_environment`, and not ``jax.devices()`` and ``os.environ``.

Importing this module does not import JAX.
"""

import os
import sys
import threading
from collections.abc import Callable, Hashable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class CallSetup:
    """Devices and options of a call; by default those of its process.

    Attributes
    ----------
    variables
        Environment variables with which a new process would compute the same bits.
    devices
        JAX devices of the learners; empty for those of the process.
    host_device
        JAX device, or name of a platform, for merge rules and initial weights.
    compiler_options
        XLA options of the step and the validation loss, as pairs of name and value.
    """

    variables: Mapping[str, str] = field(default_factory=dict)
    devices: tuple[Any, ...] = ()
    host_device: Any = "cpu"
    compiler_options: tuple[tuple[str, bool], ...] = ()


@dataclass
class GuestCall:
    """A call under way.

    Attributes
    ----------
    contexts
        Closed when the call returns.
    setup
        That of the enclosing call, until ``is_prepared``.
    cache_variables
        Environment variables that give its children its compile cache.
    """

    contexts: ExitStack
    setup: CallSetup
    is_prepared: bool = False
    cache_variables: Mapping[str, str] = field(default_factory=dict)


_OF_PROCESS = CallSetup()
_call: ContextVar[GuestCall | None] = ContextVar("call", default=None)
_is_owned = False
_lock = threading.RLock()
_open_calls = 0
_cleanups: set[Callable[[], None]] = set()


def own_process() -> None:
    """Declare that this process is the workbench's command or a child of it, so that calls may set all of it up."""
    global _is_owned
    _is_owned = True


def is_process_owned() -> bool:
    return _is_owned


@contextmanager
def call_scope() -> Iterator[None]:
    """Undo on exit what the work inside has set up, and set the caller's mesh aside meanwhile."""
    with ExitStack() as contexts:
        contexts.enter_context(_without_callers_mesh())
        if not _is_owned:
            contexts.enter_context(_counting_call())
            enclosing = _call.get()
            cache_variables = enclosing.cache_variables if enclosing else {}
            call = GuestCall(contexts=contexts, setup=call_setup(), cache_variables=cache_variables)
            contexts.callback(_call.reset, _call.set(call))
        yield


def guest_call() -> GuestCall | None:
    """Return the innermost call of this thread; None in a process that the workbench owns."""
    return _call.get()


def after_last_call(cleanup: Callable[[], None]) -> None:
    """Run a function once, when no thread has a call under way any more; for state that all threads share."""
    with _lock:
        _cleanups.add(cleanup)


def call_setup() -> CallSetup:
    """Return the set-up with which this thread computes."""
    call = _call.get()
    return _OF_PROCESS if call is None else call.setup


def work_environment() -> dict[str, str]:
    """Return the environment variables that hold for the work of this thread."""
    call = _call.get()
    if call is None:
        return dict(os.environ)
    return {**os.environ, **call.cache_variables, **call.setup.variables}


def work_variable(name: str) -> str:
    """Return a variable of the `work_environment` that decides how JAX computes; "" if it is unset."""
    return call_setup().variables.get(name) or os.environ.get(name, "")


def work_devices() -> list[Any]:
    """Return the local JAX devices on which this thread computes; this creates JAX's backend."""
    import jax

    return list(call_setup().devices or jax.local_devices())


def work_platform() -> str:
    """Return the platform of the `work_devices`: ``cpu``, ``gpu`` or ``tpu``."""
    import jax

    devices = call_setup().devices
    return str(devices[0].platform) if devices else jax.default_backend()


def program_key() -> Hashable:
    """Return a value that is equal for calls that can share their jitted functions."""
    setup = call_setup()
    return setup.devices, setup.compiler_options, setup.variables.get("JAX_DEFAULT_MATMUL_PRECISION")


def jit_for_call(function: Callable[..., Any], **options: Any) -> Callable[..., Any]:
    """Return ``jax.jit(function, **options)`` with the call's compiler options; cache it by `program_key`."""
    import jax

    compiler_options = dict(call_setup().compiler_options) | options.pop("compiler_options", {})
    return jax.jit(function, compiler_options=compiler_options or None, **options)


@contextmanager
def _counting_call() -> Iterator[None]:
    global _open_calls
    with _lock:
        _open_calls += 1
    try:
        yield
    finally:
        with _lock:
            _open_calls -= 1
            while _cleanups and not _open_calls:
                cleanup = _cleanups.pop()
                cleanup()


@contextmanager
def _without_callers_mesh() -> Iterator[None]:
    """Set aside the mesh of `jax.set_mesh` in this thread, which must not decide where a run computes."""
    sharding = sys.modules.get("jax.sharding")
    if sharding is None or sharding.get_abstract_mesh().empty:
        yield
        return
    with sharding.set_mesh(None):
        yield
