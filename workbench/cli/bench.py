"""Verb ``bench``."""

import argparse
import json
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from rich.text import Text

from workbench.cli import options
from workbench.cli.options import Parser
from workbench.cli.output import draw_table, print_result
from workbench.cli.shell import print_to_stderr
from workbench.config.capabilities import steps_in_process
from workbench.errors import ConfigError
from workbench.utils.formatting import byte_size, plural

SECONDS_MAX = 600.0
LOAD_MAX = 0.5
"""Highest load average at which the figures are trusted."""


def add_bench(parser: Parser) -> None:
    options.add_config(parser)
    parser.shared("--trust")
    parser.flag("--seconds S", "duration of each measurement of steps (default: 8)", float, 8.0)
    parser.flag("--out FILE", "write the figures as JSON, too", Path)


def run_bench(arguments: argparse.Namespace) -> int:
    """Measure this machine's speed without a run.
    It measures the training step in one process, then in as many processes at once
    as there are learners; then a merge, and the transfer of a fragment from a
    learner to the syncer. Compare a run with "tokens/s, each": if one of its
    learners reaches the same, communication and merging cost it nothing. Measure
    while nothing else is running.
    """
    from workbench.engine.machine_speed import measure_machine
    from workbench.training.tensors.default_fragments import fit_fragments

    out = arguments.out
    if not 0 < arguments.seconds <= SECONDS_MAX:
        raise ConfigError(f"--seconds {arguments.seconds:g} is not possible; allowed: up to {SECONDS_MAX:g}")
    if out is not None and os.path.lexists(out):
        raise ConfigError(f"--out {out} exists; allowed: a new file")
    config = options.build_config(arguments)
    if not steps_in_process(config):
        raise ConfigError("bench measures the built-in trainer, not a script", code="conflict", key="script.command")

    speeds = measure_machine(
        fit_fragments(config), arguments.seconds, announce=lambda stage: print_to_stderr(f"measuring: {stage}")
    )
    if out is not None:
        with out.open("x", encoding="utf-8") as file:
            print(json.dumps(speeds, indent=2), file=file)
    print_result(arguments.json, speeds, _render_speeds(speeds))
    return 0


def _render_speeds(speeds: dict[str, Any]) -> Iterator[Any]:
    """Yield the lines and tables that show the result of `measure_machine`."""
    name = speeds["preset"] or "this configuration"
    threads = speeds["threads"]
    if threads is None:
        threads = "JAX's own number of"
    yield (
        f"{name}: {speeds['parameters']:,} parameters, {speeds['tokens_a_step']:,} tokens per step; "
        f"{plural(speeds['cores'], 'core')}, {threads} threads per learner"
    )

    heads = ["the step alone"]
    columns = [("tokens/s, each", "tokens/s, all", "step, median", "step, 95th percentile", "peak memory of a learner")]
    for steps in speeds["reference"]:  # the step without a run: of one learner, and of all at once
        heads.append(f">{plural(steps['learners'], 'learner')}")
        column = (
            f"{steps['tokens_per_s']:,.0f}",
            f"{steps['tokens_per_s_all']:,.0f}",
            f"{steps['step_s'] * 1e3:.1f} ms",
            f"{steps['step_p95_s'] * 1e3:.1f} ms",
            byte_size(steps["peak_bytes"], "MiB", ",.0f"),
        )
        columns.append(column)
    yield draw_table("", heads, list(zip(*columns, strict=True)))

    merge_label = f"merge, {speeds['merge_rule']} + {speeds['outer']}, {plural(speeds['learners'], 'learner')}"
    by_label = {merge_label: speeds["merge"], "fragment, learner to syncer": speeds["wire"]}
    rows = [
        (label, f"{byte_size(speed['bytes_per_s'], 'GB', '.2f')}/s", f"{speed['ratio']:.2f}")
        for label, speed in by_label.items()
    ]
    yield ""
    yield draw_table("", ["besides the step", ">speed", ">over a copy"], rows)

    load = speeds["load_before"]
    if load > LOAD_MAX:
        yield Text(f"\nother programs were running (load {load:.1f}): measure again when they are not", style="yellow")
    yield "\nthroughput ratio of a run: tokens/s of one of its learners over 'tokens/s, each'"
    yield "of as many learners at once (1: nothing is lost besides the step)"
