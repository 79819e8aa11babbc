"""Verb ``simulate``. Here ``numbers`` are parameters of the cluster by name, each a value or a list of values."""

import argparse
import math
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from workbench.cli import options
from workbench.cli.charts import draw_bar
from workbench.cli.options import Parser
from workbench.cli.output import console, draw_pairs, draw_records, draw_table, print_result
from workbench.cli.shell import choose_exit_code
from workbench.config.aliases import each_setting
from workbench.errors import ConfigError
from workbench.utils import formatting
from workbench.utils.files import typed
from workbench.utils.formatting import count, percent, plural, tenths
from workbench.utils.progress import reporting
from workbench.views.tape_text import word

if TYPE_CHECKING:
    from workbench.cluster_sim.hardware import Cluster
    from workbench.cluster_sim.sweeps import Simulation


BAR = 20
"""Cells of a full bar."""
NAMES = {"data_parallel": "1, restarts", "elastic_data_parallel": "1, resizes"}
"""Rows of the published tables that have no number of learners."""


def add_simulate(parser: Parser) -> None:
    method_help = "decoupled (default), diloco, elastic_data_parallel, data_parallel"
    parser.flag("--preset NAME", "cluster to start from: paper (default), llama3, rsc, ft-hsdp")
    parser.flag("--chips N,…", "number of chips, as in 1200000 or 1.2M")
    parser.flag("--learners M,…", "number of learners (default: those of 1,2,4,8,16 that divide the chips)")
    parser.flag("--mtbi-years Y,…", "mean time between interruptions of a chip [years]")
    parser.flag("--method NAME,…", method_help, default="decoupled")
    parser.several("--set KEY=VALUE", "set a parameter of the cluster, or several with commas", dest="sets")
    parser.flag("--days D", "simulated days of each run (default: 30; with --plan 10)", float)
    parser.flag("--seeds N", "number of simulations of each combination (default: 5; with --plan 3)", int)
    parser.flag(
        "--rounds N", "also simulate this many rounds of the protocol, for attendance and local steps", int, default=0
    )
    parser.flag("--quorum K", "learners that a round waits for (0: all)", int)
    parser.flag("--tokens N", "also report the days and the cost of training on N tokens, as in 1T")
    parser.flag(
        "--log FILE",
        "failure log (CSV, JSON, Parquet) for the failure rates; --plan replays it, an import or a run",
        Path,
    )
    parser.flag(
        "--nodes N", "number of nodes of the logged cluster (needed unless the log lists healthy ones too)", int
    )
    parser.flag("--node-chips N", "number of chips in each node of the logged cluster (default: 8)", int, 8)
    parser.shared(*options.FAILURE_LOG_FLAGS)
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
    --plan replays the outages of --log as they were, unless you give --chips.
    With --paper, the exit code is 1 if the paper's tables are not reproduced.
    """
    from workbench.cluster_sim.hardware import cluster_of

    cluster = cluster_of(arguments.preset)
    numbers = read_cluster_numbers(arguments)
    if arguments.plan and arguments.log is not None and "chips" not in numbers:
        log_keys = options.omit_none(log=arguments.log, nodes=arguments.nodes, **options.read_log_flags(arguments))
        _print_plan(log_keys | _list_open_numbers(cluster, arguments.preset), numbers, arguments)
        return 0

    log_summary = None
    if arguments.log is not None:
        if arguments.log.is_dir():
            raise ConfigError(f"--log {arguments.log} is a folder; an import or a run needs --plan, without --chips")
        from workbench.cluster_sim.failure_logs import read_failures
        from workbench.cluster_sim.summaries import summarize_log

        log = read_failures(arguments.log, nodes=arguments.nodes, **options.read_log_flags(arguments))
        log_summary = summarize_log(log)
        cluster = log.cluster(cluster, node_chips=arguments.node_chips)
        if not arguments.json:
            _print_log_summary(log_summary, arguments.node_chips)

    if arguments.paper:
        return _compare_with_paper(cluster.set(**numbers), arguments)
    if arguments.numbers:
        _print_parameters(cluster.set(**numbers), arguments.json)
    elif arguments.plan:
        _print_plan(cluster, numbers, arguments)
    elif arguments.out is not None:
        _write_tape(cluster, numbers, arguments)
    else:
        _print_goodputs(cluster, numbers, arguments, log_summary)
    return 0


def _list_open_numbers(cluster: Cluster, preset: str | None) -> dict[str, Any]:
    """Return the numbers of a chosen preset that a log does not decide."""
    from workbench.cluster_sim.cluster_sources import OPEN_NUMBERS

    return {name: getattr(cluster, name) for name in OPEN_NUMBERS} if preset else {}


def read_cluster_numbers(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return the parameters of the cluster that the flags give."""
    texts = options.omit_none(chips=arguments.chips, learners=arguments.learners, mtbi_years=arguments.mtbi_years)
    for assignment in each_setting(arguments.sets, keys=()):
        name, equals, text = assignment.partition("=")
        if not equals:
            raise ConfigError(f"--set {assignment[:80]} has no value; type --set KEY=VALUE")
        texts[name.strip()] = text
    # The value of repair is a distribution, which the cluster parses.
    return texts | {name: parse_number_or_list(name, text) for name, text in texts.items() if name != "repair"}


def parse_number_or_list(name: str, text: str) -> Any:
    """Return the number in the value of the parameter ``name``, or a list if the text has several.

    k, M, G and T stand for thousands and so on. Commas separate numbers, or else thousands, as in 1,000. A text that
    could mean either, such as 100,200, is refused.
    """
    from workbench.cluster_sim.hardware import GROUPED, number_in

    text = text.strip()
    if GROUPED.fullmatch(text):  # its commas may separate thousands
        number = number_in(name, text)
        if ",0" in text:  # no number of a list begins with 0
            return number
        as_list = text.replace(",", ", ")
        raise ConfigError(f"{name} = {text} may mean {number}, or {as_list}; type {number}, or '{as_list}'")

    numbers = [number_in(name, part) for part in text.split(",") if part.strip()]
    if not numbers:
        raise ConfigError(f"{name} has no value; allowed: a number, or several with commas")
    if len(numbers) == 1:
        return numbers[0]
    return numbers


def _refuse_lists(numbers: dict[str, Any], flag: str, advice: str) -> None:
    """Refuse a parameter with several values, since ``flag`` takes only one. ``advice`` ends the message."""
    for name, value in numbers.items():
        if isinstance(value, list):
            raise ConfigError(f"{flag} takes one value of {name}{advice}")


def _print_log_summary(log: dict[str, Any], node_chips: int) -> None:
    """Print the result of `summarize_log`."""
    rows = [
        ("failures", f"{log['failures']:,} of {log['nodes']:,} nodes in {log['days']:.4g} days"),
        ("rate", f"{log['per_1000_node_days']:.3g} per 1,000 node-days"),
        ("node", f"assumed to have {node_chips:,} chips (--node-chips)"),
        ("away", percent(log["away"])),
    ]
    for distribution, fit in log["repair"].items():
        verdict = "fits" if fit["fits"] else "does not fit"
        text = f"{fit['law']}; misfit {fit['misfit']:.3f}, {verdict} (up to {fit['bound']:.3f})"
        rows.append((f"repair, {distribution}", text))

    counts = log["rows"]
    text = f"{counts['rows']:,}"
    irregular = [f"{number:,} {word(kind)}" for kind, number in counts.items() if number and kind != "rows"]
    if irregular:
        text += f", among them {', '.join(irregular)}"
    console().print(draw_pairs(log["name"], [*rows, ("rows", text)]))
    print()


def _write_tape(cluster: Cluster, numbers: dict[str, Any], arguments: argparse.Namespace) -> None:
    """Simulate the rounds of one run on the cluster, write its tape to --out, and print its summary."""
    from workbench.analysis.reports import overview
    from workbench.analysis.run_summary import summary
    from workbench.cli.overview import render_header, summary_lines
    from workbench.cli.run_results import describe_virtual_progress
    from workbench.cluster_sim.protocol_rounds import ROUNDS, RoundRules, simulate_tape
    from workbench.tape import open_tape

    _refuse_lists(numbers, "--out", ": a tape holds one run")
    if "," in arguments.method:
        raise ConfigError("--out takes one value of method: a tape holds one run")
    rounds = arguments.rounds or ROUNDS
    rules = RoundRules(quorum=1 if arguments.quorum is None else arguments.quorum)
    with reporting("merges") as report:
        path = simulate_tape(
            cluster.set(**numbers),
            arguments.out,
            method=arguments.method.strip(),
            rounds=rounds,
            seed=arguments.seed,
            rules=rules,
            progress=lambda now: report(now.merges, rounds, describe_virtual_progress(now)),
        )

    tape = open_tape(path)
    overview_report = overview(tape)
    parts = [
        *render_header(str(path), overview_report["run"]),
        draw_pairs("", summary_lines(overview_report)),
        f"\nwhat happened:    workbench inspect {typed(path)}",
        f"to train with it: workbench train --under {typed(path)}",
    ]
    print_result(arguments.json, {**summary(tape), "tape": path}, parts)


def _print_goodputs(
    cluster: Cluster, numbers: dict[str, Any], arguments: argparse.Namespace, log_summary: dict[str, Any] | None
) -> None:
    """Simulate each combination of the cluster's parameters in ``numbers`` and of the methods, and print the goodputs.

    After Ctrl-C it prints the runs that are done. ``log_summary`` describes the failure log of --log, for ``--json``.
    """
    from workbench.cluster_sim.hardware import number_in
    from workbench.cluster_sim.summaries import list_cells
    from workbench.cluster_sim.sweeps import simulate

    methods = [name.strip() for name in arguments.method.split(",") if name.strip()]
    method = methods if len(methods) > 1 else "".join(methods)  # a list would become a dimension
    if "learners" not in numbers and method != "data_parallel":
        numbers["learners"] = _list_default_learners(numbers.get("chips", cluster.chips))
    simulation = simulate(
        cluster.set(learners=1),
        method=method,
        rounds=arguments.rounds,
        quorum=arguments.quorum,
        tokens=number_in("tokens", arguments.tokens or "0"),
        **options.omit_none(days=arguments.days, seeds=arguments.seeds),
        **numbers,
    )
    runs_done = int(simulation.seeds.sum())
    if runs_done == 0:
        raise KeyboardInterrupt("interrupted before the first run was done")

    cells = list_cells(simulation)
    data = cells if log_summary is None else {"log": log_summary, "cells": cells}
    print_result(arguments.json, data, _render_goodputs(simulation, cells))
    if simulation.attrs["interrupted"]:
        raise KeyboardInterrupt(f"interrupted after {plural(runs_done, 'run')}")


def _list_default_learners(chips: Any) -> list[int]:
    """Return the powers of two up to 16 that divide a number of chips, or each of a list."""
    if not isinstance(chips, list):
        chips = [chips]
    return [learners for learners in (1, 2, 4, 8, 16) if all(size % learners == 0 for size in chips)]


def _render_goodputs(simulation: Simulation, cells: list[dict[str, Any]]) -> Iterator[Any]:
    """Yield a table with a row and a bar for each result of `list_cells`."""

    def or_dash(format_value: Callable[[Any], str]) -> Callable[[Any], str]:
        return lambda value: "–" if math.isnan(value) else format_value(value)

    columns: list[Any] = []
    for name in map(str, simulation.seeds.dims):
        if name == "method":
            columns.append((name, name, word))
        else:
            columns.append((f">{word(name)}", name, formatting.number))
    columns += [
        (">goodput", "goodput", or_dash(percent)),
        ("", "goodput", lambda share: draw_bar(share, BAR)),
        (">± points", "half_width", or_dash("{:.1f}".format)),
        (">uptime", "uptime", or_dash(percent)),
        (">failures/day", "failures", or_dash(count)),
        (">Gbit/s", "bandwidth", "{:.3g}".format),
    ]
    optional_columns = [
        (">attendance", "attendance", percent),
        (">local steps", "local_steps", tenths),
        (">relative time", "relative_time", "{:.3f}".format),
        (">days", "time_to_budget", tenths),
        (">cost", "cost", count),
    ]
    columns += [
        (head, name, or_dash(format_value)) for head, name, format_value in optional_columns if name in simulation
    ]

    # Half the width of the interval, in percentage points.
    rows = [{**cell, "half_width": (cell["goodput_high"] - cell["goodput_low"]) * 50} for cell in cells]
    seeds = max(cell["seeds"] for cell in cells)
    return draw_records(f"goodput; {plural(seeds, 'run')} of {simulation.attrs['days']:g} days", rows, columns)


def _print_plan(cluster: Cluster | dict[str, Any], numbers: dict[str, Any], arguments: argparse.Namespace) -> None:
    """Print the goodput for each number of learners, and the number that is recommended."""
    from workbench.cluster_sim.planning import plan
    from workbench.cluster_sim.summaries import list_cells

    _refuse_lists(numbers, "--plan", "; type several without --plan")
    if arguments.quorum not in (None, 1):
        line = "--plan takes no --quorum; for learners that wait for each other, type --method diloco"
        raise ConfigError(line, code="conflict", key="quorum")
    sample = options.omit_none(days=arguments.days, seeds=arguments.seeds)
    advice = plan(cluster, method=arguments.method, **sample, **numbers)

    cells = list_cells(advice.curve)
    fields = ("learners", "goodput", "single", "bandwidth_gbit_s", "shards", "worth", "sentence")
    data = {name: getattr(advice, name) for name in fields} | {"curve": cells}
    print_result(arguments.json, data, [*_render_goodputs(advice.curve, cells), f"\n{advice.sentence}"])


def _compare_with_paper(cluster: Cluster, arguments: argparse.Namespace) -> int:
    """Print the published tables beside the simulated ones; return 1 if they are not reproduced."""
    from workbench.cluster_sim.published import CHIPS, GOODPUT, RMS_POINTS, WORST_POINTS, judge_reproduction, reproduce

    results = reproduce(cluster, **options.omit_none(seeds=arguments.seeds))
    if not results:
        raise KeyboardInterrupt("interrupted before the first system was done")

    parts: list[Any] = []
    heads = ["learners", *(f">{chips / 1e6:g}M" for chips in CHIPS)]
    for metric in ("goodput", "uptime"):
        cells_by_system: dict[str, list[str]] = {}
        for result in results:
            system = NAMES.get(result.system, str(result.learners))
            cell = f"{getattr(result, metric):.1f} / {getattr(result, f'{metric}_published')}"
            cells_by_system.setdefault(system, []).append(cell)
        rows = [[system, *cells] for system, cells in cells_by_system.items()]
        parts += [draw_table(f"{metric} by chips, simulated / published [%]", heads, rows), ""]

    worst, rms, is_reproduced = judge_reproduction(results)
    bounds = f"reproduced: at most {WORST_POINTS:g} and {RMS_POINTS:g}"
    parts.append(f"{2 * len(results)} cells: at most {worst:.1f} points off, {rms:.2f} RMS ({bounds})")
    print_result(arguments.json, [result._asdict() for result in results], parts)
    if len(results) < len(GOODPUT) * len(CHIPS):
        raise KeyboardInterrupt("interrupted; the other systems are missing")
    return choose_exit_code(has_failed=not is_reproduced)


def _print_parameters(cluster: Cluster, as_json: bool) -> None:
    """Print each parameter of a cluster with its value, unit, range and source."""
    rows = []
    records = []
    for parameter in cluster.numbers():
        value = parameter.value
        if not isinstance(value, int | float):  # a distribution
            value = text = str(value)
        elif value < 1e6:
            text = f"{value:,g}"
        else:
            text = f"{value:.4g}"
        low, high = parameter.limits
        limits = "a distribution of repair times"
        if high < math.inf:
            limits = f"{low:g} to {high:g}"
        rows.append([parameter.name, text, parameter.unit, f"{parameter.about} ({limits}). Source: {parameter.source}"])
        records.append(parameter._asdict() | {"value": value})

    heads = ["parameter", ">value", "unit", "meaning (range) and source"]
    print_result(as_json, records, [draw_table(f"cluster {cluster.preset}", heads, rows)])
