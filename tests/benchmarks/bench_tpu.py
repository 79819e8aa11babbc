"""Estimated memory and utilisation of ``llama-1b`` on a TPU v6e, and the same estimate for two published runs.

Nothing is compiled or timed: `workbench.accelerator_cost.roofline` counts in the traced step. So no row has a
budget, which only a measurement could meet.
"""

import workbench as wb
from tests.benchmarks.published_tpu_runs import PUBLISHED
from tests.benchmarks.rows import Row
from workbench.accelerator_cost.step_estimate import GIB, TARGETS, StepEstimate, estimate_step

CHIP = TARGETS["v6e"]
VARIANTS = {
    "XLA's attention, full remat": {"model.attention": "xla", "model.remat_policy": "full"},
    "splash, full remat": {"model.remat_policy": "full"},
    "splash, keep_attention": {"model.remat_policy": "keep_attention"},
    "splash, keep_matmuls, scanned": {"model.scan": "always"},
    "the preset": {},
}


def range_rows(name: str, estimate: StepEstimate) -> list[Row]:
    low, high = estimate.utilisation_range
    return [Row(f"{name}: estimated MFU from", 100 * low, "%", None, True), Row("  to", 100 * high, "%", None, True)]


def run() -> list[Row]:
    rows = []
    for name, changes in VARIANTS.items():
        estimate = estimate_step(wb.preset("llama-1b").set(changes), CHIP)
        rows += [
            *range_rows(name, estimate),
            Row("  memory", estimate.memory / GIB, "GiB", None, True),
            *(Row(f"  time of {kind}", seconds, "s", None, True) for kind, seconds in estimate.seconds.items()),
        ]
    for name, published in PUBLISHED.items():
        estimate = estimate_step(published.config, CHIP)
        rows += [
            *range_rows(name, estimate),
            Row("  counted time", sum(estimate.seconds.values()), "s", None, True),
            Row("  MFU that Google measured", 100 * published.utilisation, "%", None, True),
            Row("  time that Google measured", published.step_s, "s", None, True),
        ]
    return rows
