"""JAX's compilations as marks for the watchdog, so that one in the middle of a run is not taken for a hang."""

from functools import cache

from workbench.utils import work_marks

COMPILE_EVENTS = "/jax/core/compile/"
"""Prefix of the events of tracing, lowering and compiling. JAX reports a scalar as each begins, then its duration."""


def mark_compilations() -> None:
    """Show this process's compilations to its watchdog, if it has one."""
    if work_marks.is_watched():
        _register_listeners()


@cache
def _register_listeners() -> None:
    from jax import monitoring

    monitoring.register_scalar_listener(_note_begin)
    monitoring.register_event_duration_secs_listener(_note_end)


def _note_begin(event: str, value: float, **details: str | int) -> None:
    if event.startswith(COMPILE_EVENTS):
        work_marks.count_compilations(1)


def _note_end(event: str, duration_secs: float, **details: str | int) -> None:
    if event.startswith(COMPILE_EVENTS):
        work_marks.count_compilations(-1)
