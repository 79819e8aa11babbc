"""Simulator page: the typed fields and the cluster that they stand for; its answers as sentences and tables."""

import math
import shlex
from collections.abc import Callable, Sequence
from functools import cache
from typing import Any, NamedTuple

import xarray as xr

from workbench.cluster_sim.hardware import PRESETS, Cluster, divisors_near, number_in
from workbench.cluster_sim.planning import (
    DAYS,
    LEARNERS_MAX,
    SEEDS,
    Plan,
    learners_to_try,
    measure_break_even,
    two_digits,
)
from workbench.cluster_sim.repairs import ExponentialRepair, FixedRepair, RepairDistribution, parse_repair
from workbench.cluster_sim.runs import DAY_S, failures_expected
from workbench.cluster_sim.sweeps import Simulation
from workbench.dashboard.components import style
from workbench.dashboard.site import UNDER_S
from workbench.errors import ConfigError
from workbench.utils.formatting import plural
from workbench.views.markup import data_table, html, table_cell

FAILURES_MAX = 40_000
"""Failures above which a run is shortened, as far as long repairs allow."""
FAILURES_HARD = 1_000_000
"""Failures above which nothing is simulated."""
REPAIRS = 3.0
"""Least length of a run, in repair times."""
METHODS = {"one learner (quorum 1)": "decoupled", "all learners": "synchronous_diloco"}
"""Methods, by the learners that a merge waits for."""
CLUSTERS = {
    "1.2M chips, as published": "paper",
    "Llama 3, 16,384 GPUs": "llama3",
    "Meta RSC, 16,384 GPUs": "rsc",
    "FT-HSDP, 98,304 GPUs": "ft-hsdp",
}
TEXT_MAX = 60
"""Longest text of a field [characters]."""
STUDY_NAME_MAX = 300
BY_GOODPUT = "goodput alone"
"""Label of the choice of no trend."""


class SimulatorInputs(NamedTuple):
    """Texts of the fields; "" stands for the preset's number, and for the recommended number of learners.

    trend: name of the study whose tokens to a loss decide; "" for an advice by goodput
    """

    preset: str = "paper"
    chips: str = ""
    mtbi_years: str = ""
    slice_chips: str = ""
    repair: str = ""
    learners: str = ""
    method: str = "decoupled"
    trend: str = ""

    @property
    def text(self) -> str:
        """Return all values that are not the default, for an address."""
        usual = SimulatorInputs()._asdict()
        return ";".join(f"{key}={value}" for key, value in self._asdict().items() if value != usual[key])


def choice_in(text: str) -> tuple[SimulatorInputs, list[str]]:
    """Read a choice from an address; return it with the invalid parts.

    >>> choice_in("chips=4096;colour=red")[1]
    ['colour=red']
    """
    choice = SimulatorInputs()
    odd = []
    for part in filter(None, text.split(";")):
        key, _, value = part.partition("=")
        allowed = {"preset": PRESETS, "method": METHODS.values()}.get(key, [value])
        if key in SimulatorInputs._fields and value in allowed:
            length_max = STUDY_NAME_MAX if key == "trend" else TEXT_MAX
            choice = choice._replace(**{key: value[:length_max]})
        else:
            odd.append(part[:TEXT_MAX])
    return choice, odd


class PlanningCase(NamedTuple):
    """A cluster to find the number of learners for.

    cluster: with one learner
    chosen_learners: learners that the user chose, 0 for the recommended number
    days: length of an exact run [d]
    """

    cluster: Cluster
    method: str
    chosen_learners: int
    days: float

    @property
    def learners(self) -> list[int]:
        return sorted({*learners_to_try(self.cluster.chips), *([self.chosen_learners] if self.chosen_learners else [])})


def case_of(choice: SimulatorInputs) -> tuple[PlanningCase | None, dict[str, str]]:
    """Return the case of a choice and the errors by field; the case is None if there are any."""
    cluster = PRESETS[choice.preset].set(learners=1)
    problems: dict[str, str] = {}
    chips = _read("chips", choice.chips, cluster.chips, problems)
    size = _read("slice_chips", choice.slice_chips, cluster.slice_chips, problems)
    if not problems and size > chips and choice.slice_chips:
        problems["slice_chips"] = f"larger than the cluster ({chips:,} chips)"
    elif not problems and size > chips:
        problems["chips"] = f"less than one slice ({size:,} chips); lower the slice size first"
    mtbi_years = _read("mtbi_years", choice.mtbi_years, cluster.mtbi_years, problems)
    repair: RepairDistribution = cluster.repair
    try:
        repair = parse_repair(choice.repair) if choice.repair.strip() else repair
    except ConfigError:
        problems["repair"] = "write 65 s, 2 min, 4 h, 1 d, or exponential 20 h"
    chosen = _read("learners", choice.learners, 0, problems)
    if "chips" not in problems and chosen and chips % chosen:
        problems["learners"] = f"the chips do not divide evenly; try {divisors_near(chips, chosen)}"
    if problems:
        return None, problems
    cluster = cluster.set(chips=chips, slice_chips=size, mtbi_years=mtbi_years, repair=repair)
    days = _days(cluster)
    if failures_expected(cluster, days) > FAILURES_HARD:
        daily = failures_expected(cluster, 1.0)
        return None, {"mtbi_years": f"{daily:,.0f} failures a day at this MTTR would take minutes to simulate"}
    return PlanningCase(cluster, choice.method, chosen, days), {}


def _days(cluster: Cluster) -> float:
    """Return the length of an exact run [d]: the usual one, or shorter if there are very many failures."""
    least = min(REPAIRS * cluster.repair.mean_s / DAY_S, DAYS)
    return float(f"{min(max(FAILURES_MAX / failures_expected(cluster, 1.0), least), DAYS):.2g}")


def _read(name: str, text: str, usual: Any, problems: dict[str, str]) -> Any:
    """Return the number in a field, or add its error to ``problems``."""
    if not text.strip():
        return usual
    limits = _limits()[name]
    try:
        value = number_in(name, text)
        if limits[0] <= value <= limits[1] and (name == "mtbi_years" or value == int(value)):
            return value
        kind = "" if name == "mtbi_years" else "whole numbers "
        low, high = (f"{limit:,.5f}".rstrip("0").rstrip(".") for limit in limits)
        problems[name] = f"allowed: {kind}from {low} to {high}"
    except ConfigError:
        problems[name] = "not a number; write 1200000, 1,200,000 or 1.2M"
    return usual


@cache
def _limits() -> dict[str, tuple[float, float]]:
    return {number.name: number.limits for number in Cluster().numbers()}


def _octaves(low: int, high: int, parts: int) -> list[str]:
    """Return whole numbers from 2^low to 2^high, up to ``parts`` for each doubling."""
    values = (2**k * (parts + part) / parts for k in range(low, high) for part in range(parts))
    return [f"{int(value):,}" for value in [*values, 2**high] if value == int(value)]


CHIPS = _octaves(8, 24, 8)
SLICES = _octaves(0, 17, 2)
YEARS = [f"{10 ** (k / 20):.2g}" for k in range(-20, 27)]
TIMES = [
    "10 s",
    "15 s",
    "20 s",
    "30 s",
    "45 s",
    "1 min",
    "1.5 min",
    "2 min",
    "3 min",
    "5 min",
    "8 min",
    "12 min",
    "20 min",
    "30 min",
    "45 min",
    "1 h",
    "1.5 h",
    "2 h",
    "3 h",
    "4 h",
    "6 h",
    "8 h",
    "12 h",
    "16 h",
    "20 h",
    "1 d",
    "2 d",
]


class FieldState(NamedTuple):
    """Contents of a field: its text, the slider's stops, and the index of the nearest one."""

    text: str
    stops: list[str]
    at: int


def build_field_states(case: PlanningCase, choice: SimulatorInputs, learners: int) -> dict[str, FieldState]:
    """Return the fields of a case; ``learners`` is the recommended number, shown until the user chooses one."""
    cluster = case.cluster
    learners = case.chosen_learners or learners
    chips = [text for text in CHIPS if _parse_number(text) >= cluster.slice_chips]
    sizes = [text for text in SLICES if _parse_number(text) <= cluster.chips]
    prefix = "exponential " if isinstance(cluster.repair, ExponentialRepair) else ""
    repair = choice.repair.strip() or repair_text(cluster.repair)
    times = [prefix + text for text in TIMES]
    tried = [str(m) for m in learners_to_try(cluster.chips)]
    return {
        "chips": _on(f"{cluster.chips:,}", chips, cluster.chips, _parse_number),
        "mtbi_years": _on(f"{cluster.mtbi_years:g}", YEARS, cluster.mtbi_years, float),
        "slice_chips": _on(f"{cluster.slice_chips:,}", sizes, cluster.slice_chips, _parse_number),
        "repair": _on(repair, times, cluster.repair.mean_s, _seconds),
        "learners": _on(f"{learners:,}", tried, learners, _parse_number),
    }


def _on(text: str, stops: Sequence[str], value: float, number: Callable[[str], float]) -> FieldState:
    """Find the stop whose ratio to a value is nearest to 1."""
    off = [max(number(stop) / max(value, 1e-9), max(value, 1e-9) / number(stop)) for stop in stops]
    return FieldState(text, list(stops), off.index(min(off)) if off else 0)


def _parse_number(text: str) -> float:
    return float(text.replace(",", ""))


@cache
def _seconds(text: str) -> float:
    return parse_repair(text).mean_s


def repair_text(distribution: RepairDistribution) -> str:
    """Return a distribution of repair times as it is typed.

    >>> repair_text(FixedRepair(65.0)), repair_text(ExponentialRepair(72000.0))
    ('65 s', 'exponential 20 h')
    """
    if isinstance(distribution, ExponentialRepair):
        return f"exponential {repair_text(FixedRepair(distribution.mean_s))}"
    for unit, name in ((86400.0, "d"), (3600.0, "h"), (60.0, "min")):
        if distribution.mean_s >= unit and distribution.mean_s % unit == 0:
            return f"{distribution.mean_s / unit:g} {name}"
    return f"{distribution.mean_s:g} s"


def codes(choice: SimulatorInputs, case: PlanningCase, learners: int, trend_path: str | None = None) -> dict[str, str]:
    """Return the page's question as code: ``python`` and ``command`` give the same answer; ``train_python`` and
    ``train_command`` train with so many learners under the outages of the cluster. With the path of a trend there is
    no ``command``, since only Python takes one.
    """
    usual = PRESETS[choice.preset]
    names = ("chips", "mtbi_years", "slice_chips")
    numbers = {
        name: getattr(case.cluster, name) for name in names if getattr(case.cluster, name) != getattr(usual, name)
    }
    numbers |= {"repair": choice.repair.strip()} if case.cluster.repair != usual.repair else {}
    preset = choice.preset != "paper"
    is_other_method = case.method != "decoupled"
    tape = f"runs/cluster-{learners}"

    flags = ["--preset", choice.preset] if preset else []
    for name, value in numbers.items():
        has_flag = name in ("chips", "mtbi_years")
        flags += [f"--{name.replace('_', '-')}", f"{value}"] if has_flag else ["--set", f"{name}={value}"]
    flags += ["--method", case.method] if is_other_method else []
    exactly = ["--days", f"{case.days:g}", "--seeds", str(SEEDS)]
    simulate = shlex.join(["workbench", "simulate", *flags, "--learners", str(learners), "--out", tape])

    named = [f"{name}={value!r}" for name, value in numbers.items()]
    method = [f"method={case.method!r}"] if is_other_method else []
    days = [f"days={case.days:g}"] if case.days != DAYS else []
    trend = [f"trend={trend_path!r}"] if trend_path else []
    asked = ", ".join([*([repr(choice.preset)] if preset else []), *named, *method, *days, *trend])
    cluster = f"cluster_of({choice.preset!r}).set" if preset else "wb.Cluster"
    made = ", ".join([f"{cluster}({', '.join([*named, f'learners={learners}'])})", f'"{tape}"', *method])
    texts = {
        "python": f"wb.plan({asked})",
        "command": shlex.join(["workbench", "simulate", "--plan", *flags, *exactly]),
        "train_python": ("from workbench.cluster_sim.hardware import cluster_of\n\n" if preset else "")
        + f"cluster = wb.simulate_tape({made})\nwb.launch(under=cluster, until_seconds={UNDER_S})",
        "train_command": f"{simulate}\nworkbench train --under {tape}",
    }
    if trend_path:
        del texts["command"]
    return texts


LOSSES = {
    "away": "slices under repair",
    "detect": "failure detection",
    "resize": "resizing",
    "restart": "restarting",
    "redo": "recomputed steps",
    "repair_wait": "waiting for repairs",
    "sync_wait": "waiting for other learners",
}
"""Causes of lost time."""
SHOWN_FROM = 0.0005


def answer_html(plan: Plan, case: PlanningCase, *, exact: bool, wrong: bool) -> str:
    """Return the recommendation with its uncertainty; with a ``wrong`` field it is the previous one."""
    note = "Quick estimate with wider intervals. The full simulation is running."
    if wrong:
        note = "Showing the last valid cluster. Correct the marked field."
    elif exact:
        note = f"{SEEDS} runs of {case.days:g} days for each number of learners; ± is a 95 % interval."
    role = " role=status" if exact else ""
    return html(t'<p class="answer"{role}><b>{plan.advice}:</b> {plan.reason}</p><p class="quiet">{note}</p>')


def table_html(curve: Simulation, knee: int, chosen: int, times: xr.Dataset | None = None) -> str:
    """Return the table by number of learners; ``times`` is the `Plan.time_to_loss` of a trend."""
    learners = curve.learners.values.tolist()
    values = curve.goodput.values.tolist()
    goodput = dict(zip(learners, values, strict=True))
    half = [50 * float(high - low) for low, high in curve.goodput_interval.transpose("learners", "limit").values]
    gain = {m: round(100 * (goodput[2 * m] - goodput[m]), 1) + 0.0 for m in learners if 2 * m in goodput}  # no -0.0
    rows = {
        "goodput": [f"{value:.1%}" for value in values],
        "± points": [f"{value:.1f}" for value in half],
        "gain if doubled": [f"{gain[m]:+.1f}" if m in gain else "" for m in learners],
        "break-even": [_format_share(share) for share in measure_break_even(curve).values.tolist()],
        "Gbit/s per learner": [two_digits(value) if value else "–" for value in curve.bandwidth.values.tolist()],
    }
    if times is not None:
        for title, name in (("tokens to loss", "token_ratio"), ("time to loss", "time_ratio")):
            ratios = times[name].reindex(learners=learners).values.tolist()
            rows[title] = ["–" if math.isnan(ratio) else f"{ratio:.2f}×" for ratio in ratios]
    marked = {chosen: "num own", knee: "num knee"}  # the recommendation wins where both are the same
    css_classes = [marked.get(m, "num") for m in learners]
    heads = [
        html(t'<th scope="col" class="{css_class}">{m}</th>')
        for m, css_class in zip(learners, css_classes, strict=True)
    ]
    body = [
        (html(t'<th scope="row">{name}</th>'), *map(table_cell, cells, css_classes, strict=True))
        for name, cells in rows.items()
    ]
    table = style.table("goodput by learners", [html(t'<th scope="row">learners</th>'), *heads], body, "sizes")
    note = "Break-even: how many more tokens than a single learner they may need, and still finish as early."
    return html(t'{table}<p class="quiet">{note}</p>')


def _format_share(share: float) -> str:
    if math.isnan(share):
        return "–"
    return f"{round(100 * share):+,d}%"


def lost_html(curve: Simulation, learners: int, knee: int) -> str:
    """Return the causes of lost time, and the difference to the recommended number of learners."""
    cell = curve.sel(learners=learners)
    goodput = float(cell.goodput)
    headline = f"With {plural(learners, 'learner')}, goodput is {goodput:.1%}"
    if learners != knee:
        recommended_goodput = float(curve.goodput.sel(learners=knee))
        gain_points = 100 * (goodput - recommended_goodput)
        direction = "more" if gain_points > 0 else "less"
        headline += f", {abs(gain_points):.1f} points {direction} than with {knee}"

    lost_shares = [(float(cell[name]), label) for name, label in LOSSES.items() if name in cell]
    lost_shares.sort(reverse=True)
    causes = [f"{share:.1%} {label}" for share, label in lost_shares if share >= SHOWN_FROM]
    if not causes:
        return html(t"<p>{headline}. Lost time is negligible.</p>")
    return html(t"<p>{headline}. Lost time: {', '.join(causes)}.</p>")


def hints(case: PlanningCase, learners: int) -> dict[str, str]:
    """Return the hint below each field of the form, for a cluster that is split into ``learners`` learners."""
    cluster = case.cluster

    chips_hint = "used for training"
    learners_max = max(learners_to_try(cluster.chips))
    if learners_max < LEARNERS_MAX:
        chips_hint = f"splits evenly into up to {learners_max} learners"

    failures_per_day = failures_expected(cluster, 1.0)
    failures = two_digits(failures_per_day) if failures_per_day < 10 else f"{failures_per_day:,.0f}"

    learners_hint = f"{cluster.chips // learners:,} chips each"
    if case.chosen_learners:
        learners_hint += "; clear to use the recommendation"

    return {
        "chips": chips_hint,
        "mtbi_years": f"{failures} failures a day. Published MTBFs are 3 to 9 years.",
        "slice_chips": plural(cluster.slices, "slice"),
        "repair": "mean time to repair a slice",
        "learners": learners_hint,
    }


def numbers_html(case: PlanningCase) -> str:
    rows = []
    for number in case.cluster.numbers():
        value = str(number.value)
        unit = ""
        if isinstance(number.value, int | float):
            value = f"{number.value:,g}" if number.value < 1e6 else f"{number.value:,.0f}"
            unit = "" if number.unit == "1" else number.unit
        if number.name != "learners":
            rows.append((number.about, table_cell(value), unit, number.source))
    return style.region("the numbers", data_table((), rows), "scrolled")
