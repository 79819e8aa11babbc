"""All methods by name, from the files of this folder."""

import pkgutil
from collections.abc import Mapping
from importlib import import_module  # noqa: TID251 (it loads the files of this folder only)
from typing import Any

from workbench.config.aliases import nearest
from workbench.config.keys import METHOD, with_options
from workbench.config.methods._base import COORDINATION, Method, SameAs
from workbench.config.requirements import RING
from workbench.errors import ConfigError

_PACKAGE = "workbench.config.methods"


def scan_methods() -> dict[str, Method]:
    """Return the ``METHOD`` of each file whose name has no leading underscore."""
    methods: dict[str, Method] = {}
    for module in pkgutil.iter_modules(import_module(_PACKAGE).__path__):
        if not module.name.startswith("_"):
            method = import_module(f"{_PACKAGE}.{module.name}").METHOD
            if method.all_reduces:
                method = method._replace(values={"topology": RING, **method.values}, usual=(*method.usual, "topology"))
            methods[module.name] = method._replace(values={**COORDINATION, **method.values})
    return {name: methods[name] for name in sorted(methods, key=lambda name: (methods[name].order, name))}


METHODS = scan_methods()
"""Methods by name."""

SYNONYMS = {"synchronous_diloco": "diloco"}
"""Other names of methods, in training and in the cluster simulator."""


def method_name(value: Any) -> str:
    """Return the name of a method as it is in `METHODS`."""
    plain = ""
    if isinstance(value, str):
        plain = value.strip().strip("\"'").lower().replace("-", "_")
    plain = SYNONYMS.get(plain, plain)
    if plain not in METHODS:
        line = f"method = {value!r:.60} is unknown{nearest(plain, METHODS)}; allowed: {', '.join(METHODS)}"
        raise ConfigError(line, code="unknown_word", key=METHOD)
    return plain


def method_keys(name: str | None) -> set[str]:
    """Return the keys that a method sets, except the number of learners; none without a name."""
    if not name:
        return set()
    return METHODS[name].values.keys() - {"learners"}


def values_for(method: Method, learners: int) -> dict[str, Any]:
    """Return the settings of a method for a number of learners."""
    derived = {key: rule.compute(learners) for key, rule in method.by_learners.items()}
    return with_options({**method.values, **derived}, method.values.__getitem__)


def join_earlier(method: Method) -> dict[str, Any]:
    """Return the settings that the first release of a method had in place of today's."""
    return {**method.earlier, **method.earliest}


def resolved(row: Mapping[str, Any], values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of a method, with the values of other keys in place of references to them."""
    references = {key: values[other_key] for key, other_key in row.items() if isinstance(other_key, SameAs)}
    settings = {**row, **references}
    if settings.get("fold") == "blend" and not values["overlap"]:
        settings["fold"] = "overwrite"  # without overlap there are no steps that a blend could keep
    return settings
