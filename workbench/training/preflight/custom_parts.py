"""The custom parts of a learner's step, and their errors as refusals."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

import jax
from flax.errors import InvalidRngError

from workbench.config import RunConfig
from workbench.config.registry import line_about, read_part, where
from workbench.errors import ConfigError
from workbench.training.optim.optimizers import INNER_OPTIMIZERS


def custom_parts(config: RunConfig) -> list[str]:
    """Return the values of the settings that name custom data, model, inner optimiser or schedule."""
    optimizer = "" if config.inner.optimizer in INNER_OPTIMIZERS else config.inner.optimizer
    schedule = config.inner.lr_schedule if read_part(config.inner.lr_schedule).digest else ""
    return [value for value in (config.data.custom, config.model.custom, optimizer, schedule) if value]


@contextmanager
def naming_the_part(config: RunConfig) -> Iterator[None]:
    """Turn an error of a user's part into one line with its name, and its line if the traceback has one."""
    try:
        yield
    except ConfigError:
        raise
    except Exception as error:
        parts = [read_part(value) for value in custom_parts(config)]
        if not parts:
            raise
        lines = (place for part in parts if (place := where("", part, error)) != part.name)
        place = next(lines, f"a step with {', '.join(part.name for part in parts)} fails")
        raise ConfigError(f"{place}: {_with_advice(error)}") from error


def _with_advice(error: Exception) -> str:
    if isinstance(error, jax.errors.TracerBoolConversionError):
        return "the step is compiled, so a Python if cannot read ctx, the batch or the params; use jnp.where"
    if isinstance(error, InvalidRngError):
        advice = 'let the loss take an argument key, and call apply with rngs={"dropout": key}, or your stream\'s name'
        return f"a Linen module lacks a random key; {advice} ({line_about(error)})"
    if _mixes_copies_of_a_class(error):
        return (
            "its labels or mask are a tree in the model's classes, of which the stored optimiser has its own copies; "
            "give them as a function of the params, or import those classes from a module"
        )
    return line_about(error)


def _mixes_copies_of_a_class(error: Exception) -> bool:
    """Return whether JAX complains of two trees whose classes have one name, and come from different stored parts."""
    classes = set(re.findall(r"<class 'workbench_part_(\w+)\.([\w.]+)'>", str(error)))
    return len({name for _part, name in classes}) < len(classes)
