"""The section on the stored maps, which ``data/make_maps.py`` trains."""

import math
import re
from typing import Any

import xarray as xr

import workbench as wb
from docs.make.findings.estimates import TUNING_MARK, Estimate, table
from docs.make.findings.section import Section

ALPHA = 0.05
METHOD = """Three [maps](../analyse/sweeps.md#maps) show where the grace window, the merge rule and staleness matter.
**They are smaller than the other studies:** four learners train the preset `lab-4`, a one-layer model of 25,696
parameters, for 192 steps of 128 tokens each. Losses are in nats per byte of that preset's corpus, 250 kB of English
from an early version of the manual. Each cell was tuned, and has ten seeds. The first row of a table has the loss, and
the others their paired difference to it. The intervals hold for all pairs of a column at once.
`wb.example_map` opens a map, and `data/make_maps.py` trains them again."""
SCOPE = re.compile(r"^The runs have 192 steps [^.]*\. ")
"""The first sentence of each map's limits, which `METHOD` says once for all."""
FURTHER_READING = {"staleness": "Compare the turn [after 768 steps](#how-stale-is-too-stale)."}
HEADINGS = {"grace": "Grace window", "merge": "Merge rule", "staleness": "Staleness"}


def _judge(regime: xr.Dataset, choice: Any) -> Any:
    """Return the verdict of one choice against the first."""
    choices = regime[regime["val_loss"].dims[0]].values.tolist()
    level = 1 - ALPHA / math.comb(len(choices), 2)
    return wb.verdict(regime, between=(choice, choices[0]), level=level)


def estimate_difference(regime: xr.Dataset, choice: Any) -> Estimate:
    """Return the loss of one choice minus that of the first, from the runs (choice, seed) of a regime."""
    verdict = _judge(regime, choice)
    return Estimate(mean=verdict.difference, half=verdict.high - verdict.difference)


def _format_difference(regime: xr.Dataset, choice: Any) -> str:
    difference = estimate_difference(regime, choice)
    if not difference.sign:
        return f"{difference:+}"
    if "within_tuning_error" in dict(_judge(regime, choice).caveats):
        return f"{difference:+}{TUNING_MARK}"
    return f"**{difference:+}**"


def _tabulate(study: xr.Dataset) -> str:
    choice_key, regime_key, _ = map(str, study["val_loss"].dims)
    labels = study[regime_key].values.tolist()
    reference, *choices = study[choice_key].values.tolist()
    losses = study["val_loss"].sel({choice_key: reference}).mean("seed")
    rows = [[reference, *(f"{loss:.3f}" for loss in losses.values)]]
    for choice in choices:
        rows.append([choice, *(_format_difference(study.sel({regime_key: label}), choice) for label in labels)])
    heads = [_name_regime(study.sel({regime_key: label}), str(label)) for label in labels]
    return table([f"{regime_key.replace('_', ' ')}:", *heads], rows)


def _name_regime(regime: xr.Dataset, label: str) -> str:
    if "quorum" in regime.coords and "quorum" not in label:
        return f"{label}, quorum {regime['quorum'].item()}"
    return label


def rules_of_thumb() -> Section:
    paragraphs = [METHOD]
    for name, heading in HEADINGS.items():
        study = wb.example_map(name)
        limits = SCOPE.sub("", study.attrs["limits"])
        rule = f"**{study.attrs['advice']}** {study.attrs['evidence']} {limits}"
        text = f"{rule} {FURTHER_READING.get(name, '')}".rstrip()
        paragraphs += [f"### {heading}", text, _tabulate(study)]
    return Section("Rules of thumb", paragraphs)
