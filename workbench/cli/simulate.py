"""Verb ``simulate``."""

from __future__ import annotations

import argparse
import logging
import math
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from workbench.cli import options, output
from workbench.config.aliases import each_setting
from workbench.errors import ConfigError
from workbench.utils import formatting
from workbench.utils.files import typed
from workbench.utils.formatting import count, percent, plural, tenths
from workbench.utils.progress import reporting
from workbench.views.tape_text import word

if TYPE_CHECKING:
    from workbench.cluster_sim.failures import FailureLog
    from workbench.cluster_sim.hardware import Cluster
    from workbench.cluster_sim.sweeps import Simulation

logger = logging.getLogger(__name__)

BAR = 20
"""Cells of a full bar."""
NAMES = {"data_parallel": "1, restarts", "elastic_data_parallel": "1, resizes"}
"""Rows of the published tables that have no number of learners."""


def add_simulate(parser: options.Parser) -> None:
    method_help = "decoupled (default), diloco, elastic_data_parallel, data_parallel"
    parser.flag("--preset NAME", "cluster to start from: paper (default), llama3, rsc, ft-hsdp")
    parser.flag("--chips N,…", "number of chips, as in 1200000 or 1.2M")
    parser.flag("--learners M,…", "number of learners (default: those of 1,2,4,8,16 that divide the chips)")
    parser.flag("--mtbi-years Y,…", "mean time between interruptions of a chip [years]")
    parser.flag("--method NAME,…", method_help, default="decoupled")
    parser.several("--set KEY=VALUE", "set a parameter of the cluster, or several with commas", dest="sets")
    parser.flag("--days D", "simulated days of each run (default: 30)", float, 30.0)
    parser.flag("--seeds N", "number of simulations of each combination (default: 5)", int, 5)
    parser.flag("--rounds N", "also simulate this many rounds of the protocol, for attendance and local steps", int, 0)
    parser.flag("--quorum K", "learners that a round waits for (0: all)", int)
    parser.flag("--tokens N", "also report the days and the cost of training on N tokens, as in 1T")
    parser.flag("--log FILE", "failure log (CSV, JSON, Parquet) to take the failures and repair times from", Path)
    parser.flag("--nodes N", "number of nodes of the logged cluster (default: those that the log names)", int)
    parser.flag("--node-chips N", "number of chips in each node of the logged cluster (default: 8)", int, 8)
    parser.flag("--log-unit UNIT", "unit of the log's times, if they are numbers: s, min, h, d, …")
    what = parser.add_mutually_exclusive_group()
    what.add_argument("--plan", action="store_true", help="recommend a number of learners")
    what.add_argument("--paper", action="store_true", help="compare the paper's tables with simulated ones")
    what.add_argument("--numbers", action="store_true", help="list the parameters with unit, range and source")
    what.add_argument("--out", metavar="FOLDER", type=Path, help="write the tape of one run of --rounds merges (200)")
    parser.flag("--seed N", "with --out: seed of the failures (default: 0)", int, 0)


def run_simulate(arguments: argparse.Namespace) -> int:
    """Simulate a cluster of any size under failures, and report its goodput.

    --chips, --learners and --method take one value, or several separated by commas.
    Change the cluster's other parameters with --set, and list them with --numbers.
    --out writes a tape of one simulated run, whose outages workbench train --under
    then applies to a real model.
    With --paper, the exit code is 1 if the paper's tables are not reproduced.
    """
    from workbench.cluster_sim.hardware import cluster_of

    cluster = cluster_of(arguments.preset)
    numbers = numbers_of(arguments)
    description = None
    if arguments.log is not None:
        from workbench.cluster_sim.failure_logs import read_failures

        log = read_failures(arguments.log, nodes=arguments.nodes, unit=arguments.log_unit)
        description = _described(log)
        cluster = log.cluster(cluster, node_chips=arguments.node_chips)
        if not arguments.json:
            _show_log(log, description, arguments.node_chips)
    if arguments.paper:
        return _compare_published(cluster.set(**numbers), arguments)
    if arguments.numbers:
        return _list_numbers(cluster.set(**numbers), arguments.json)
    if arguments.plan:
        return _plan(cluster, numbers, arguments)
    if arguments.out is not None:
        return _write_tape(cluster, numbers, arguments)
    return _simulate(cluster, numbers, arguments, description)


def numbers_of(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return the numbers of the cluster from the flags: a value by name, or a list of several."""
    given = {"chips": arguments.chips, "learners": arguments.learners, "mtbi_years": arguments.mtbi_years}
    texts = {name: text for name, text in given.items() if text is not None}
    for item in each_setting(arguments.sets, ()):
        name, separator, text = item.partition("=")
        if not separator:
            raise ConfigError(f"--set {item[:80]} has no value; type --set KEY=VALUE")
        texts[name.strip()] = text
    return {name: text if name == "repair" else one_or_list(name, text) for name, text in texts.items()}


def one_or_list(name: str, text: str) -> Any:
    """Return the number of a text, or a list where it holds commas; k, M, G and T stand for thousands and so on."""
    from workbench.cluster_sim.hardware import GROUPED, number_in

    if GROUPED.fullmatch(text.strip()):
        whole = number_in(name, text)
        if ",0" in text:  # no number of a list begins so
            return whole
        apart = text.strip().replace(",", ", ")
        raise ConfigError(f"{name} = {text.strip()} may mean {whole}, or {apart}; type {whole}, or '{apart}'")
    numbers = [number_in(name, part) for part in text.split(",") if part.strip()]
    if not numbers:
        raise ConfigError(f"{name} has no value; allowed: a number, or several with commas")
    return numbers if len(numbers) > 1 else numbers[0]


def _only_one(numbers: dict[str, Any], flag: str, more: str) -> None:
    """Refuse lists of numbers where one cluster is needed."""
    several = [name for name, value in numbers.items() if isinstance(value, list)]
    if several:
        raise ConfigError(f"{flag} takes one value of {several[0]}{more}")


def _described(log: FailureLog) -> dict[str, Any]:
    """Return a summary of a failure log as plain data; with too few repairs no distribution is fitted."""
    distributions = ("exponential", "weibull") if len(log.repairs_s) >= 5 else ()
    fits = {distribution: log.fit(distribution) for distribution in distributions}
    return {
        "name": log.name,
        "nodes": log.nodes,
        "days": log.days,
        "failures": len(log.start_s),
        "per_1000_node_days": 1000 * log.per_node_day,
        "away": log.away,
        "rows": log.counts,
        "repair": {
            distribution: {"law": str(fit.law), "misfit": fit.misfit, "bound": fit.bound, "fits": fit.fits}
            for distribution, fit in fits.items()
        },
    }


def _show_log(log: FailureLog, description: dict[str, Any], node_chips: int) -> None:
    odd = [f"{number:,} {word(what)}" for what, number in log.counts.items() if number and what != "rows"]
    lines = [
        ("failures", f"{len(log.start_s):,} of {log.nodes:,} nodes in {log.days:.4g} days"),
        ("rate", f"{description['per_1000_node_days']:.3g} per 1,000 node-days"),
        ("node", f"assumed to have {node_chips:,} chips (--node-chips)"),
        ("away", percent(log.away)),
    ]
    for distribution, fit in description["repair"].items():
        fits = "fits" if fit["fits"] else "does not fit"
        lines.append(
            (f"repair, {distribution}", f"{fit['law']}; misfit {fit['misfit']:.3f}, {fits} (up to {fit['bound']:.3f})")
        )
    lines.append(("rows", f"{log.counts['rows']:,}{', among them ' if odd else ''}{', '.join(odd)}"))
    output.console().print(output.pairs(log.name, lines))
    print()


def _write_tape(cluster: Cluster, numbers: dict[str, Any], arguments: argparse.Namespace) -> int:
    from workbench.analysis.reports import overview as report_overview
    from workbench.analysis.run_summary import summary
    from workbench.cli import overview
    from workbench.cli.train import remark
    from workbench.cluster_sim.protocol_rounds import ROUNDS, RoundRules, simulate_tape
    from workbench.tape import open_tape

    method_axis = {"method": arguments.method.split(",")} if "," in arguments.method else {}
    _only_one({**numbers, **method_axis}, "--out", ": a tape holds one run")
    rounds = arguments.rounds or ROUNDS
    rules = RoundRules(1 if arguments.quorum is None else arguments.quorum)
    with reporting("merges") as report:
        path = simulate_tape(
            cluster.set(**numbers),
            arguments.out,
            method=arguments.method.strip(),
            rounds=rounds,
            seed=arguments.seed,
            rules=rules,
            progress=lambda now: report(now.merges, rounds, remark(now)),
        )
    tape = open_tape(path)
    overview_report = report_overview(tape)
    parts = [
        *overview.header(str(path), overview_report["run"]),
        output.pairs("", [*overview.summary_lines(overview_report)]),
        f"\nwhat happened:    workbench inspect {typed(path)}",
        f"to train with it: workbench train --under {typed(path)}",
    ]
    output.print_result(arguments.json, {**summary(tape), "tape": str(path)}, parts)
    return 0


def _simulate(
    cluster: Cluster, numbers: dict[str, Any], arguments: argparse.Namespace, log: dict[str, Any] | None
) -> int:
    from workbench.cluster_sim.hardware import number_in
    from workbench.cluster_sim.sweeps import simulate

    methods = [name.strip() for name in arguments.method.split(",") if name.strip()]
    if "learners" not in numbers and methods != ["data_parallel"]:
        chips = numbers.get("chips", cluster.chips)
        every = chips if isinstance(chips, list) else [chips]
        numbers["learners"] = [m for m in (1, 2, 4, 8, 16) if not any(n % m for n in every)]
    simulation = simulate(
        cluster.set(learners=1),
        method=methods if len(methods) > 1 else (methods or [""])[0],
        days=arguments.days,
        seeds=arguments.seeds,
        rounds=arguments.rounds,
        quorum=arguments.quorum,
        tokens=number_in("tokens", arguments.tokens) if arguments.tokens else 0.0,
        **numbers,
    )
    if not int(simulation.seeds.sum()):
        raise KeyboardInterrupt("interrupted before the first run was done")
    rows = _cells(simulation)
    output.print_result(arguments.json, rows if log is None else {"log": log, "cells": rows}, _drawn(simulation, rows))
    if simulation.attrs["interrupted"]:
        raise KeyboardInterrupt(f"interrupted after {plural(int(simulation.seeds.sum()), 'run')}")
    return 0


def _cells(simulation: Simulation) -> list[dict[str, Any]]:
    """Return each combination as plain data; intervals as ``NAME_low`` and ``NAME_high``."""
    names = list(map(str, simulation.data_vars))
    ends = {
        name.replace("interval", end): simulation[name].sel(limit=end, drop=True)
        for name in names
        if name.endswith("_interval")
        for end in ("low", "high")
    }
    table = simulation.drop_dims("limit").assign(ends)
    dimensions = list(simulation.seeds.dims)
    if not dimensions:
        return [{str(name): variable.item() for name, variable in table.data_vars.items()}]
    return table.to_dataframe(dimensions).reset_index().to_dict("records")


def _drawn(simulation: Simulation, rows: list[dict[str, Any]]) -> Iterator[Any]:
    """Return the table, with a bar for each goodput."""

    def with_dash_for_nan(write: Any) -> Any:
        return lambda value: "–" if value != value else str(write(value))

    more = {
        "participation": ("attendance", percent),
        "staleness_steps": ("local steps", tenths),
        "relative_time": ("relative time", "{:.3f}".format),
        "time_to_budget": ("days", tenths),
        "cost": ("cost", count),
    }
    columns: output.ColumnSpecs = [
        *((name if name == "method" else f">{word(name)}", name, _value) for name in map(str, simulation.seeds.dims)),
        (">goodput", "goodput", with_dash_for_nan(percent)),
        ("", "goodput", lambda share: output.bar(share, BAR)),
        (">± points", "half", with_dash_for_nan("{:.1f}".format)),
        (">uptime", "uptime", with_dash_for_nan(percent)),
        (">failures/day", "failures", with_dash_for_nan(count)),
        (">Gbit/s", "bandwidth", "{:.3g}".format),
        *((f">{head}", name, with_dash_for_nan(write)) for name, (head, write) in more.items() if name in simulation),
    ]
    halves = [{**row, "half": (row["goodput_high"] - row["goodput_low"]) * 50} for row in rows]
    days = simulation.attrs["days"]
    seeds = max(row["seeds"] for row in rows)
    title = f"goodput; {plural(seeds, 'run')} of {days:g} days"
    return output.table(title, halves, columns)


def _value(value: Any) -> str:
    return word(value) if isinstance(value, str) else formatting.number(value)


def _plan(cluster: Cluster, numbers: dict[str, Any], arguments: argparse.Namespace) -> int:
    from workbench.cluster_sim.planning import plan

    _only_one(numbers, "--plan", "; type several without --plan")
    if arguments.quorum not in (None, 1):
        logger.warning("--plan ignores --quorum; for learners that wait for each other, use --method diloco")
    recommendation = plan(cluster, method=arguments.method, days=arguments.days, seeds=arguments.seeds, **numbers)
    rows = _cells(recommendation.curve)
    names = ("learners", "goodput", "single", "bandwidth_gbit_s", "worth", "sentence")
    data = {**{name: getattr(recommendation, name) for name in names}, "curve": rows}
    output.print_result(arguments.json, data, [*_drawn(recommendation.curve, rows), f"\n{recommendation.sentence}"])
    return 0


def _compare_published(cluster: Cluster, arguments: argparse.Namespace) -> int:
    """Print the published tables beside the simulated ones; return 1 if they are not reproduced."""
    from workbench.cluster_sim import published

    rows = published.reproduce(cluster, seeds=arguments.seeds)
    if not rows:
        raise KeyboardInterrupt("interrupted before the first system was done")
    off = abs(published.misses(rows))
    worst = float(off.max())
    rms = float((off**2).mean() ** 0.5)
    parts: list[Any] = []
    heads = ["learners", *(f">{chips / 1e6:g}M" for chips in published.CHIPS)]
    for name in ("goodput", "uptime"):
        lines = []
        for first in range(0, len(rows), len(published.CHIPS)):
            row = rows[first : first + len(published.CHIPS)]
            cells = [f"{getattr(cell, name):.1f} / {getattr(cell, f'{name}_published')}" for cell in row]
            lines.append([NAMES.get(row[0].system, f"{row[0].learners}"), *cells])
        parts += [output.aligned(f"{name} by chips, simulated / published [%]", heads, lines), ""]
    bounds = f"reproduced: at most {published.WORST_POINTS:g} and {published.RMS_POINTS:g}"
    parts.append(f"{off.size} cells: at most {worst:.1f} points off, {rms:.2f} RMS ({bounds})")
    output.print_result(arguments.json, [row._asdict() for row in rows], parts)
    if len(rows) < len(published.GOODPUT) * len(published.CHIPS):
        raise KeyboardInterrupt("interrupted; the other systems are missing")
    return 0 if worst <= published.WORST_POINTS and rms <= published.RMS_POINTS else 1


def _list_numbers(cluster: Cluster, as_json: bool) -> int:
    numbers = [
        number if isinstance(number.value, int | float) else number._replace(value=str(number.value))
        for number in cluster.numbers()
    ]
    rows = []
    for number in numbers:
        value = number.value
        low, high = number.limits
        if isinstance(value, str):
            amount = value
        elif value < 1e6:
            amount = f"{value:,g}"
        else:
            amount = f"{value:.4g}"
        limits = f"{low:g} to {high:g}" if high < math.inf else "a distribution of repair times"
        rows.append([number.name, amount, number.unit, f"{number.about} ({limits}). Source: {number.source}"])
    heads = ["parameter", ">value", "unit", "meaning (range) and source"]
    drawn = output.aligned(f"cluster {cluster.preset}", heads, rows)
    output.print_result(as_json, [number._asdict() for number in numbers], [drawn])
    return 0
