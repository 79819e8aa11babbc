"""Values of ``inner.optimizer`` and ``inner.schedule`` beyond the built-in words: those of optax, and functions."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any

from workbench.config import registry
from workbench.config.aliases import documented_key, nearest, word_of
from workbench.config.calling import CTX
from workbench.config.custom_code.inspection import signature_of
from workbench.config.registry import FINISHED as FINISHED
from workbench.config.registry import FINISHED_BY as FINISHED_BY
from workbench.errors import ConfigError

OPTIMIZER = "inner.optimizer"
SCHEDULE = "inner.schedule"
EXAMPLES = {
    OPTIMIZER: "def optimizer(learning_rate): return optax.lion(learning_rate)",
    SCHEDULE: "def schedule(step): return 1e-3 / (1 + step)",
}


def has_own_learning_rate(optimizer: str) -> bool:
    """Return whether a stored optimiser is a finished one, or a function that takes no learning rate."""
    return optimizer.startswith((f"{FINISHED}@", FINISHED_BY))


def optimizer_name(optimizer: str) -> str:
    """Return a stored optimiser as the subject of a message: by the name that its user gave it, if it has one."""
    name = registry.read_part(optimizer).name
    return "the inner optimiser" if name == FINISHED else name.removeprefix(FINISHED_BY)


def complete(key: str, built_in: tuple[str, ...], value: Any) -> str:
    """Return the stored value of one of the two settings, for text, a function or an object of optax."""
    if isinstance(value, str):
        registry.refuse_file_name(key, value)
        word = word_of(value.strip(), built_in)
        return word if word in built_in else _from_text(key, built_in, value.strip())
    if key == OPTIMIZER and registry.is_optimizer(value):
        return str(registry.rebuilt_part(value, FINISHED))
    if key == OPTIMIZER and (names := [name for name, factory in optax_optimizers().items() if factory is value]):
        return _from_text(key, built_in, names[0])
    if key == SCHEDULE and callable(value) and getattr(value, "__module__", "").startswith("optax."):
        return str(registry.rebuilt_part(value, "optax_schedule"))
    if key == OPTIMIZER:
        return _from_factory(value)
    if not callable(value) or not (registry.returns_another(value) or _accepts(value, 0)):
        raise _wrong_arguments(key)
    return str(registry.custom_part(value))


def _from_factory(function: Any) -> str:
    """Return the stored value of a function that returns an optimiser; it may take a learning rate, and ``ctx``."""
    if not callable(function):
        raise _wrong_arguments(OPTIMIZER)
    context = {CTX: None} if registry.takes_context(function) else {}
    if _accepts(function, 0, **context):
        return str(registry.custom_part(function))
    if _accepts(function, **context):
        return str(registry.custom_part(function, prefix=FINISHED_BY))
    raise _wrong_arguments(OPTIMIZER)


def optimizer_takes_context(setting: str) -> bool:
    """Return whether the value of ``inner.optimizer`` is a custom function that names ``ctx``."""
    part = registry.read_part(setting)
    return bool(part.digest) and registry.takes_context(registry.function_of("optimizers", part))


def _accepts(function: Any, *args: Any, **keywords: Any) -> bool:
    try:
        signature_of(function).bind(*args, **keywords)
    except TypeError:
        return False
    return True


def _wrong_arguments(key: str) -> ConfigError:
    line = f"{documented_key(key)} needs a function of one argument, as in {EXAMPLES[key]}"
    return ConfigError(line, code="wrong_type", key=key)


def _from_text(key: str, built_in: tuple[str, ...], text: str) -> str:
    """Return a stored function unchanged, and an optimiser of optax with all its options, as the tape needs them."""
    try:
        part = registry.read_part(text)
    except ValueError:
        part = registry.PartSpec("", {})
    if part.digest:
        return str(part)
    factories = optax_optimizers() if key == OPTIMIZER else {}
    if part.name not in factories:
        allowed = [*built_in, *(["one of optax, as lion(b1=0.95)"] if factories else []), "a function as FILE.py:NAME"]
        hint = nearest(part.name, [*built_in, *factories])
        line = f"{documented_key(key)} = {text!r:.100} is unknown{hint}; allowed: {', '.join(allowed)}"
        raise ConfigError(line, code="unknown_word", key=key)
    _, *arguments = inspect.signature(factories[part.name]).parameters.values()
    defaults = {argument.name: argument.default for argument in arguments}
    if unknown := [name for name in part.options if name not in defaults]:
        line = f"{part.name} has no option {unknown[0]!r}; it has: {', '.join(defaults)}"
        raise ConfigError(line, code="unknown_key", key=key)
    literals = {name: default for name, default in defaults.items() if type(default) in (bool, int, float, str)}
    return str(part._replace(options=literals | part.options))


def optax_optimizers() -> dict[str, Callable[..., Any]]:
    """Return the optimisers of ``optax`` and ``optax.contrib`` whose first argument is the learning rate."""
    import optax.contrib

    return {
        name: factory
        for name, factory in (vars(optax.contrib) | vars(optax)).items()
        if callable(factory)
        and not isinstance(factory, type)
        and not name.startswith(("_", "scale_by_"))  # pieces of optimisers, which may lack the minus sign
        and _first_parameter(factory) == "learning_rate"
    }


def _first_parameter(function: Any) -> str:
    try:
        return next(iter(inspect.signature(function).parameters), "")
    except ValueError:  # a type alias is callable too, and has no signature in Python 3.11
        return ""
