"""The section on the loss that longer sync intervals cost, and the bytes that they save."""

import xarray as xr

from docs.make.findings import figures
from docs.make.findings.estimates import Estimate, table
from docs.make.findings.scaling.design import BASELINE, MIDDLE_STEPS, SYNC_INTERVALS
from docs.make.findings.scaling.section import format_tuned_values, measure_gap
from docs.make.findings.section import Claim, Picture, Section, if_no_cost

AXIS = "sync-interval"
MEGABYTE = 1e6


def count_megabytes(runs: xr.Dataset, arm: str) -> float:
    return float(runs["bytes_total"].sel(arm=arm).mean()) / MEGABYTE


def describe_bytes(runs: xr.Dataset, picture: Picture) -> Section:
    """Return the section, from the runs (arm, seed) of the sweep over sync intervals."""
    arms = [f"H = {steps}" for steps in SYNC_INTERVALS]
    megabytes = {arm: count_megabytes(runs, arm) for arm in (BASELINE, *arms)}
    losses = {arm: Estimate.of(runs["val_loss"].sel(arm=arm).values) for arm in megabytes}
    gaps = {arm: measure_gap(runs, arm) for arm in arms}
    savings = {arm: megabytes[BASELINE] / megabytes[arm] for arm in arms}

    rows = [[BASELINE, f"{megabytes[BASELINE]:.0f}", "", f"{losses[BASELINE]}", format_tuned_values(runs, BASELINE)]]
    for arm in arms:
        sizes = [f"{megabytes[arm]:.0f}", f"{savings[arm]:.1f}"]
        rows.append([arm, *sizes, f"{gaps[arm]}", format_tuned_values(runs, arm)])

    shortest, *_, longest = arms
    paragraphs = [
        f"""Eight learners make {MIDDLE_STEPS} steps, at each sync interval H. Bytes count
[both directions](../reference/methods.md#what-a-method-costs) in float32, and data parallel pays its ring.""",
        picture("findings-bytes", figures.draw_trade(megabytes, losses), "Validation loss over the bytes of a run"),
        table(["", "MB", "times fewer", "loss, or gap", "learning rates, momentum"], rows),
        f"""The runs are short for a long interval: at {longest}, a fragment is merged only
{round(MIDDLE_STEPS / SYNC_INTERVALS[-1])} times.""",
    ]
    claim = Claim(
        claim="Rare syncs save bytes, and cost no quality",
        paper="60 times less bandwidth, text score 54.4 against 55.1",
        here="; ".join(f"loss {gaps[arm]} for {savings[arm]:.0f} times fewer bytes" for arm in (shortest, longest)),
        verdict="; ".join(f"at {arm}, {if_no_cost(gaps[arm])}" for arm in (shortest, longest)),
    )
    return Section("What do fewer bytes cost?", paragraphs, (claim,))
