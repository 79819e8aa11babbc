"""The section on the stored maps, which ``data/make_maps.py`` trains."""

from __future__ import annotations

import math
from typing import Any

import xarray as xr

import workbench as wb
from docs.make.findings.estimates import Estimate, table
from docs.make.findings.section import Section

ALPHA = 0.05
METHOD = """Three [maps](../analyse/sweeps.md#maps) show where the grace window, the merge rule and staleness matter.
**They are smaller than the other studies:** four learners train the preset `lab-4`, a one-layer model of 25,696
parameters, for 192 steps of 128 tokens each. Losses are in nats per byte of that preset's corpus. Both learning rates
were tuned in every cell, by a local search on two seeds, and each cell was then trained with ten other seeds. The first
row of a table has the loss, and the others their paired difference to it. The intervals hold for all pairs of a column
at once, and do not include the error of tuning. Unlike a new run, those of the first two maps have a learning rate
schedule of a predicted length, and lack the [last rounds of a budget](../design/protocol.md#end-of-a-budget).
`wb.example_map` opens a map, and `data/make_maps.py` trains them again."""
RULES = {
    "grace": """**If the quorum leaves most learners out, wait for a whole step of the slowest.** Here the fast
learners make the quorum, and all runs take the same time. With three stragglers and a quorum of 1, such a window lowers
the loss by 0.04 to 0.08. With one straggler and a quorum of 3, it changes the loss by at most 0.011. That does not hold
at the default quorum of 1, where a merge without a window leaves fast learners out too. A window closes as soon as all
learners have come.""",
    "merge": """**Keep RDA, unless a learner may send the wrong direction, which the median withstands better.** Here
one of four learners scales every outer gradient, by too little for `guard_norm`, and the quorum is 4. The mean is last
under both kinds of corruption. RDA withstands a wrong length, but with half of both learning rates, so this says
nothing about corruption that comes unannounced. The map compares only these three rules, and leaves `guard_cosine` off,
which refuses a learner that keeps pointing against the others.""",
    "staleness": """**Count staleness in steps: versions times the sync interval.** The work of three of four learners
is dropped or merged late, with one fragment and no outer momentum. Merging it wins up to a delay of 8 steps, is
inconclusive at 16, and loses from 32 on. That turn lies at a twelfth of the run. Work that is still held back at the
end is lost, so expect the turn later in a longer run, as [after 768 steps](#how-stale-is-too-stale).""",
}
"""The rule of thumb that each map supports."""
HEADINGS = {"grace": "Grace window", "merge": "Merge rule", "staleness": "Staleness"}


def estimate_difference(regime: xr.Dataset, choice: Any) -> Estimate:
    """Return the loss of one choice minus that of the first, from the runs (choice, seed) of a regime."""
    choices = regime[regime["val_loss"].dims[0]].values.tolist()
    level = 1 - ALPHA / math.comb(len(choices), 2)
    verdict = wb.verdict(regime, between=(choice, choices[0]), level=level)
    return Estimate(mean=verdict.difference, half=verdict.high - verdict.difference)


def _tabulate(study: xr.Dataset) -> str:
    choice_key, regime_key, _ = map(str, study["val_loss"].dims)
    labels = study[regime_key].values.tolist()
    reference, *choices = study[choice_key].values.tolist()
    losses = study["val_loss"].sel({choice_key: reference}).mean("seed")
    rows = [[reference, *(f"{loss:.3f}" for loss in losses.values)]]
    for choice in choices:
        differences = [estimate_difference(study.sel({regime_key: label}), choice) for label in labels]
        cells = [f"**{difference:+}**" if difference.sign else f"{difference:+}" for difference in differences]
        rows.append([choice, *cells])
    return table([f"{regime_key.replace('_', ' ')}:", *map(str, labels)], rows)


def rules_of_thumb() -> Section:
    paragraphs = [METHOD]
    for name, rule in RULES.items():
        paragraphs += [f"### {HEADINGS[name]}", rule, _tabulate(wb.example_map(name))]
    return Section("Rules of thumb", paragraphs)
