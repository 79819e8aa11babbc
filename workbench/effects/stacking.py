"""The effects of several changes as one result."""

from collections import defaultdict
from collections.abc import Sequence

import xarray as xr

from workbench.effects.result import CAVEAT_PREFIX, Effect


def stack_effects(effects: Sequence[Effect]) -> Effect:
    """Stack effects along the dimension ``change``, with the attributes of all. Gaps get NaN, or an empty outcome."""
    dataset = xr.concat(
        effects,
        dim="change",
        data_vars="all",
        coords="all",
        compat="equals",
        join="outer",
        fill_value={"outcome": ""},
    )
    attrs: dict[str, str | float] = {}
    for effect in effects:
        attrs.update(effect.attrs)
    attrs.update(_join_differing_caveats(effects))
    return Effect(dataset.data_vars, dataset.coords, attrs)


def _join_differing_caveats(effects: Sequence[Effect]) -> dict[str, str]:
    """Return an attribute for each code whose text differs between changes, with each text and its changes."""
    changes_by_code_and_text: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for effect in effects:
        for caveat in effect.caveats:
            changes_by_code_and_text[caveat.code][caveat.text].append(effect["change"].item())

    attrs = {}
    for code, changes_by_text in changes_by_code_and_text.items():
        if len(changes_by_text) > 1:
            clauses = [f"{', '.join(changes)}: {text}" for text, changes in changes_by_text.items()]
            attrs[CAVEAT_PREFIX + code] = "; ".join(clauses)
    return attrs
