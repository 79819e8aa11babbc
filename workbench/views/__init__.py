"""Figures of runs as HoloViews objects (Bokeh): ``wb.views.loss(tape)``.

The first argument is an open tape, a run folder, a run, or the Dataset that the figure draws. ``width``, ``height``
[pixels] and ``theme`` are keywords. Each name loads its module at its first use, so a process that trains loads no
plotting library.
"""

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from workbench.views.alt_text import described, save, to_html
    from workbench.views.animation import gif, svg
    from workbench.views.by_age import ages, loss_gain, usefulness
    from workbench.views.costs import loss_against_costs
    from workbench.views.curves import behind, loss, norms, participation, step_times, waits
    from workbench.views.heatmaps import contributions, staleness
    from workbench.views.jupyter import extension
    from workbench.views.lanes import swimlanes
    from workbench.views.maps import regime_map
    from workbench.views.run_sets import effect
    from workbench.views.savings import tokens_saved
    from workbench.views.sharing.api import share
    from workbench.views.stacks import goodput, tokens, traffic
    from workbench.views.training import training_curves
    from workbench.views.trends import trend

FIGURES = {
    "swimlanes": "lanes",
    "loss": "curves",
    "goodput": "stacks",
    "participation": "curves",
    "contributions": "heatmaps",
    "staleness": "heatmaps",
    "behind": "curves",
    "step_times": "curves",
    "waits": "curves",
    "tokens": "stacks",
    "traffic": "stacks",
    "norms": "curves",
}
"""The figures of a single run, in the order of a page, each with its module."""

__all__ = [
    "FIGURES",
    "ages",
    "behind",
    "contributions",
    "described",
    "effect",
    "extension",
    "gif",
    "goodput",
    "loss",
    "loss_against_costs",
    "loss_gain",
    "norms",
    "participation",
    "regime_map",
    "save",
    "share",
    "staleness",
    "step_times",
    "svg",
    "swimlanes",
    "to_html",
    "tokens",
    "tokens_saved",
    "traffic",
    "training_curves",
    "trend",
    "usefulness",
    "waits",
]

_HOMES = FIGURES | {
    "described": "alt_text",
    "save": "alt_text",
    "to_html": "alt_text",
    "share": "sharing.api",
    "gif": "animation",
    "svg": "animation",
    "ages": "by_age",
    "usefulness": "by_age",
    "effect": "run_sets",
    "regime_map": "maps",
    "trend": "trends",
    "tokens_saved": "savings",
    "loss_gain": "by_age",
    "extension": "jupyter",
    "training_curves": "training",
    "loss_against_costs": "costs",
}


if not TYPE_CHECKING:  # a type checker would accept any name

    def __getattr__(name: str) -> Any:
        if name not in _HOMES:
            raise AttributeError(f"module 'workbench.views' has no attribute {name!r}; it has {', '.join(__all__)}")
        value = getattr(importlib.import_module(f"workbench.views.{_HOMES[name]}"), name)
        globals()[name] = value
        return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
