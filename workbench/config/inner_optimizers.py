"""Values of ``inner.optimizer`` and ``inner.lr_schedule`` beyond the built-in words: those of optax, and functions."""

from collections.abc import Callable
from typing import Any

from workbench.config import registry
from workbench.config.aliases import nearest, word_of
from workbench.config.calling import CTX, OPTION_TYPES
from workbench.config.custom_code.inspection import accepts
from workbench.config.registry import FINISHED as FINISHED
from workbench.config.registry import FINISHED_BY as FINISHED_BY
from workbench.config.registry import PartSpec
from workbench.errors import ConfigError
from workbench.utils.signatures import read_signature

OPTIMIZER = "inner.optimizer"
EXAMPLES = {
    OPTIMIZER: "def optimizer(learning_rate): return optax.lion(learning_rate)",
    "inner.lr_schedule": "def schedule(step): return 1e-3 / (1 + step)",
}


def has_own_learning_rate(optimizer: str) -> bool:
    """Return whether a stored optimiser is a finished one, or a function that takes no learning rate."""
    return optimizer.startswith((f"{FINISHED}@", FINISHED_BY))


def replaces_learning_rate(optimizer: str, schedule: str) -> bool:
    """Return whether a stored optimiser or schedule has a learning rate in place of ``inner.learning_rate``."""
    return has_own_learning_rate(optimizer) or bool(registry.read_part(schedule).digest)


def optimizer_name(optimizer: str) -> str:
    """Return a stored optimiser as the subject of a message: by the name that its user gave it, if it has one."""
    name = registry.read_part(optimizer).name
    if name == FINISHED:
        return "the inner optimiser"
    return name.removeprefix(FINISHED_BY)


def complete(key: str, built_in: tuple[str, ...], value: Any) -> str:
    """Return the stored value of one of the two settings.

    Parameters
    ----------
    key
        `OPTIMIZER` or `INNER_LR_SCHEDULE`.
    built_in
        Its words.
    value
        A text, a function, or an object of optax.
    """
    if isinstance(value, str):
        registry.refuse_file_name(key, value)
        text = value.strip()
        if (word := word_of(text, built_in)) in built_in:
            return word
        return str(_read_text(key, built_in, text))

    if key == OPTIMIZER and registry.is_optimizer(value):
        return str(registry.rebuilt_part(value, FINISHED))
    if callable(value) and (part := _store_function(key, built_in, value)):
        return str(part)
    raise ConfigError(f"{key} needs a function of one argument, as in {EXAMPLES[key]}", code="wrong_type", key=key)


def _store_function(key: str, built_in: tuple[str, ...], function: Any) -> PartSpec | None:
    """Return the part of a schedule, or of a function that returns an optimiser; None if it takes other arguments."""
    if key == "inner.lr_schedule":
        if getattr(function, "__module__", "").startswith("optax."):
            return registry.rebuilt_part(function, "optax_schedule")
        if registry.returns_another(function) or accepts(function, 0):
            return registry.custom_part(function)
        return None

    for name, factory in optax_optimizers().items():
        if factory is function:
            return _read_text(key, built_in, name)
    context: dict[str, None] = {}
    if registry.takes_context(function):
        context[CTX] = None
    if accepts(function, 0, **context):  # it takes a learning rate
        return registry.custom_part(function)
    if accepts(function, **context):
        return registry.custom_part(function, prefix=FINISHED_BY)
    return None


def optimizer_takes_context(setting: str) -> bool:
    """Return whether the value of ``inner.optimizer`` is a custom function that names ``ctx``."""
    part = registry.read_part(setting)
    return bool(part.digest) and registry.takes_context(registry.function_of("optimizers", part))


def _read_text(key: str, built_in: tuple[str, ...], text: str) -> PartSpec:
    """Return a stored function unchanged, and an optimiser of optax with all its options, as the tape needs them."""
    try:
        part = registry.read_part(text)
    except ValueError:
        part = PartSpec("", {})
    if part.digest:
        return part

    factories = {}
    allowed = ", ".join(built_in)
    if key == OPTIMIZER:
        factories = optax_optimizers()
        allowed += ", one of optax, as lion(b1=0.95)"
    if part.name not in factories:
        hint = nearest(part.name, [*built_in, *factories])
        raise ConfigError(
            f"{key} = {text!r:.100} is unknown{hint}; allowed: {allowed}, a function as FILE.py:NAME",
            code="unknown_word",
            key=key,
        )

    _learning_rate, *parameters = read_signature(factories[part.name]).parameters.values()
    defaults = {parameter.name: parameter.default for parameter in parameters}
    for option in part.options:
        if option not in defaults:
            raise ConfigError(
                f"{part.name} has no option {option!r}; it has: {', '.join(defaults)}", code="unknown_key", key=key
            )
    options = {name: default for name, default in defaults.items() if type(default) in OPTION_TYPES}
    return PartSpec(part.name, options | part.options)


def optax_optimizers() -> dict[str, Callable[..., Any]]:
    """Return the optimisers of ``optax`` and ``optax.contrib`` whose first argument is the learning rate."""
    import optax.contrib

    return {
        name: factory
        for name, factory in (vars(optax.contrib) | vars(optax)).items()
        if callable(factory)
        and not isinstance(factory, type)
        and not name.startswith(("_", "scale_by_"))  # pieces of optimisers, which may lack the minus sign
        and _takes_learning_rate_first(factory)
    }


def _takes_learning_rate_first(function: Any) -> bool:
    return next(iter(read_signature(function).parameters), None) == "learning_rate"
