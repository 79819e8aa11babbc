"""Verb ``sweep``."""

from __future__ import annotations

import argparse
import tomllib
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from workbench.cli import options, output
from workbench.config import to_toml
from workbench.config.aliases import documented_key, each_setting, known_key
from workbench.config.capabilities import steps_in_process
from workbench.config.custom_code.sources import sources_in
from workbench.config.keys import METHOD, parse
from workbench.config.typed_settings import NAMED_BY, SCRIPT, TYPED
from workbench.errors import ConfigError
from workbench.reporting.finding import Finding, without_repeats
from workbench.utils.files import typed

if TYPE_CHECKING:
    import xarray as xr

    from workbench.sweeps.plan import SweepPlan
    from workbench.sweeps.training import SweepAxis

STUDY_OPTIONS = ("search", "margin")
"""Arguments of `workbench.sweep` that --set gives too."""


def add_sweep(parser: options.Parser) -> None:
    parser.flag("file FILE", "TOML file of the sweep, or a study of the paper, such as paper/failures", Path)
    parser.flag("--seeds N", "number of seeds for each configuration (default: as in FILE, or 5)", int)
    parser.several("--between A,B", "say which of two values is better (default: rank all values)")
    parser.flag("--by NAME", "metric or logged value by which to compare (default: val_loss)", default="val_loss")
    parser.flag(
        "--out FOLDER", "folder of the runs (runs/sweep; for a study runs/paper-NAME)", Path, Path("runs/sweep")
    )
    parser.flag("--chaos SPEC", "random faults in all runs, as in mtbi=40s,kinds=kill,stall", default="")
    parser.flag("--on", "train on a Ray cluster (default: here)", ("ray",), "")
    parser.flag("--tune", "first tune the inner and outer learning rate of each configuration, on separate seeds")
    parser.flag("--no-tune", "skip the tuning that FILE asks for")
    parser.several("--arm NAME", "train only this arm, a named configuration in FILE", dest="arms")
    parser.flag("--preset NAME", "model, data and inner optimiser of all runs, as for workbench train")
    parser.flag("--model NAME", "kind of model, or hf:OWNER/NAME, a folder, a run or FILE.py:NAME")
    parser.flag("--data PATH", "files, folders or globs of the corpus; may be repeated", action="append")
    parser.several("--set KEY=VALUE", "change a setting of all runs, or a condition such as total_steps", dest="sets")
    parser.take_command()


def run_sweep(arguments: argparse.Namespace) -> int:
    """Train configurations with several seeds in virtual time, and compare them.
    FILE is a TOML file. It begins with the settings that all runs share, and its
    table [sweep] lists the values of each setting that varies:
        preset = "tiny-4"
        seeds = 5
        [sweep]
        merge = ["rda", "mean"]
    A sweep uses all cores. Finished runs are kept, so the same command continues
    after Ctrl-C, and trains only the new runs if you add values or seeds.
    In place of FILE you can name one of the paper's studies: paper/failures,
    paper/parity, paper/merge-rules, paper/codecs, paper/grace, paper/scavenging or
    paper/staleness.
    """
    from workbench.analysis.run_sets.figures import RUN_RECORD
    from workbench.analysis.run_sets.points import TRIAL
    from workbench.sweeps.planning import plan_sweep
    from workbench.sweeps.verdicts import findings, verdict, verdicts, verdicts_along

    if arguments.tune and arguments.no_tune:
        raise ConfigError("--tune and --no-tune contradict each other; give one")
    plan = plan_sweep(
        arguments.file,
        seeds=arguments.seeds,
        chaos=arguments.chaos,
        tune=False if arguments.no_tune else arguments.tune or None,
        arms=arguments.arms or None,
        trust=arguments.trust,
        **_settings(arguments),
    )
    pairs = [_pair(text, plan.axes) for text in arguments.between] or _only_pair(plan.axes)
    _check_variable(arguments, plan)
    results = plan.run(arguments.out, on=arguments.on, needs_loss=arguments.by == "val_loss")
    if results.attrs["interrupted"]:
        raise KeyboardInterrupt("interrupted; finished runs are kept, and the same command continues")
    answers = [verdict(results, arguments.by, between=pair, key=key) for key, pair in pairs]
    if not pairs:
        answers = verdicts_along(results, arguments.by)
    shown = [answer.finding for answer in answers]
    if not answers:
        answers = verdicts(results, arguments.by)
        shown = findings(results, arguments.by)
    results = results.drop_dims(TRIAL, errors="ignore")  # the tables have a row for each run
    data = {
        "findings": [finding.to_json() for finding in shown],
        "runs": results.drop_vars(RUN_RECORD).to_dataframe().reset_index().to_dict("records"),
        "verdicts": [
            {
                **vars(answer),
                "finding": answer.finding.to_json(),
                "caveats": [caveat._asdict() for caveat in answer.caveats],
                "trends": [trend.to_json() for trend in answer.trends],
                "text": str(answer),
            }
            for answer in answers
        ],
    }
    lines = [line for finding in without_repeats(shown) for line in output.finding_lines(finding)]
    variable = answers[0].variable if answers else arguments.by
    stated = _list_stated_heads(results, shown, variable)
    tables = [*_table(results, variable, stated), *_beside_the_paper(results)]
    output.print_result(arguments.json, data, [*lines, *tables, *_next_commands(results)])
    # sweeps of learning rates go past the edge on purpose
    return 0 if results["outcome"].isin(["finished", "diverged"]).all() else 1


def _next_commands(results: xr.Dataset) -> list[str]:
    folder = Path(results["run"].values.flat[0]).parent
    with suppress(ValueError):  # it lies outside the working folder
        folder = folder.relative_to(Path.cwd())
    return [
        f"\nthe runs, for workbench inspect and replay, are in {typed(folder)}",
        f"as one HTML file: workbench share {typed(folder)}",
    ]


def _settings(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return the settings and conditions that the flags give all runs; custom parts stay ``FILE.py:NAME``."""
    from workbench.sweeps.conditions import CONDITIONS

    settings: dict[str, Any] = {}
    for text in each_setting(arguments.sets, (*TYPED, *CONDITIONS, *STUDY_OPTIONS)):
        name, equals, value = (part.strip() for part in text.partition("="))
        if not equals:
            raise ConfigError(f"--set {text} has no value; type --set KEY=VALUE, for example --set learners=4")
        if name in (*CONDITIONS, *STUDY_OPTIONS):
            settings[name] = _toml_or_word(value)
        elif (key := known_key(name, TYPED)) in (*NAMED_BY, METHOD):
            settings[key] = value
        else:
            settings[key] = parse(key, value)
    flags = {"preset": arguments.preset, "model": arguments.model, "data": arguments.data, SCRIPT: arguments.command}
    return settings | {key: value for key, value in flags.items() if value}


def _toml_or_word(text: str) -> Any:
    try:
        return tomllib.loads(f"value = {text}")["value"]
    except tomllib.TOMLDecodeError:
        return text


def _check_variable(arguments: argparse.Namespace, plan: SweepPlan) -> None:
    from workbench.analysis.run_sets.figures import VARIABLES

    allowed = [name for name, variable in VARIABLES.items() if variable.better]
    # Only training shows which names the user's code logs.
    may_log = any(not steps_in_process(cell.config) or sources_in(to_toml(cell.config)) for cell in plan.cells)
    if arguments.by not in allowed and (arguments.by in VARIABLES or not may_log):
        raise ConfigError(f"--by {arguments.by} cannot decide a verdict; allowed: {', '.join(allowed)}")
    if arguments.between and arguments.by == "val_loss" and not any(cell.config.eval_every for cell in plan.cells):
        raise ConfigError("eval_every = 0 measures no validation loss; change it, or compare by another metric (--by)")


def _pair(text: str, axes: list[SweepAxis]) -> tuple[str, tuple[Any, Any]]:
    """Return the setting and its two values that ``A,B`` or ``KEY=A,B`` names."""
    name, _, values = text.partition("=")
    matches = []
    for axis in axes:
        is_named = bool(values) and known_key(name.strip(), [axis.key]) == axis.key
        labels = [_label(word.strip(), axis) for word in (values if is_named else text).split(",")]
        if len(labels) == 2 and None not in labels and labels[0] != labels[1]:
            matches.append((axis.key, (labels[0], labels[1])))
    if len(matches) > 1:
        raise ConfigError(f"--between {text} fits several settings; name one, as in --between {matches[0][0]}={text}")
    if not matches:
        axes_text = "; ".join(f"{documented_key(axis.key)}: {', '.join(map(str, axis.labels))}" for axis in axes)
        raise ConfigError(f"--between {text} does not name two values of one setting; the sweep has {axes_text}")
    return matches[0]


def _label(word: str, axis: SweepAxis) -> Any:
    """Return the label of a value as it is shown, or as it is spelt in a file; None if the axis has no such value."""
    for label in axis.labels:
        if str(label) in (word, word.rpartition(".py:")[2]):
            return label
    with suppress(ValueError):
        return axis.labels[axis.values.index(parse(axis.key, word))]
    return None


def _only_pair(axes: list[SweepAxis]) -> list[tuple[str, tuple[Any, Any]]]:
    """Return the two values of the one setting that varies, if there is no more."""
    varied = [axis for axis in axes if len(axis.labels) > 1]
    if len(varied) != 1 or len(varied[0].labels) != 2:
        return []
    first, second = varied[0].labels
    return [(varied[0].key, (first, second))]


def _list_stated_heads(results: xr.Dataset, shown: Sequence[Finding], variable: str) -> list[str]:
    """Return the heads of the means that the table of a finding already gives for every configuration."""
    from workbench.analysis.compare.finding_table import MERGED_HEAD, TIME_HEAD, TOKENS_HEAD
    from workbench.analysis.compare.findings import CUT_SHORT
    from workbench.sweeps.table import COLUMNS, LOSS_HEAD

    configurations = results["val_loss"].size // results.sizes["seed"]
    if not shown or sum(bool(row.value) for row in shown[0].table.rows) < configurations:
        return []
    costs = {MERGED_HEAD: "merged_share", TIME_HEAD: "time", TOKENS_HEAD: "tokens"}
    stated = [COLUMNS[costs[head]][0] for head in shown[0].table.heads if head in costs]
    is_last_loss = variable == "val_loss" and CUT_SHORT not in shown[0].basis
    return [LOSS_HEAD, *stated] if is_last_loss else stated


def _table(results: xr.Dataset, by: str = "", stated: Collection[str] = ()) -> list[Any]:
    """Return the table without the ``stated`` heads, then a line for each row with failures, which need the room."""
    from workbench.sweeps.arms import PAPER
    from workbench.sweeps.table import LOSS_HEAD, summary_rows

    if PAPER in results.coords:  # the table beside the paper has these, and the names of arms need the room
        results = results.drop_vars([PAPER, "goodput", "time"])
    heads, rows = summary_rows(results, by)
    rows = [[cell for head, cell in zip(heads, row, strict=True) if head not in stated] for row in rows]
    heads = [head for head in heads if head not in stated]
    title = "other metrics, mean over finished runs"
    if LOSS_HEAD in heads:
        title = f"seeds: {results.sizes['seed']}; mean over finished runs ± 95 % confidence interval"
    failures = []
    if heads[-1] == "failed":
        heads.pop()
        for row in rows:
            settings = ", ".join(
                f"{documented_key(head)} = {cell}"
                for head, cell in zip(heads, row, strict=False)
                if head in results.dims
            )
            if failure := row.pop():
                failures.append(f"{settings or 'runs'}: {failure}")
    return [output.aligned(title, [_head(head, results) for head in heads], rows), *failures]


def _head(name: str, results: xr.Dataset) -> str:
    """Return the head of a column for `output.aligned`: a setting by its documented name, and numbers aligned right."""
    from workbench.sweeps.published import PAPER_HEAD

    if name in results.dims:
        return documented_key(name)
    return name if name == PAPER_HEAD else f">{name}"


def _beside_the_paper(results: xr.Dataset) -> list[Any]:
    """Return a table of the main figures beside the published ones, and what those are; nothing for a plain sweep."""
    from workbench.sweeps.published import PAPER_HEAD, paper_note
    from workbench.sweeps.table import LOSS_HEAD, summary_rows

    heads, rows = summary_rows(results)
    parts: list[Any] = []
    if PAPER_HEAD in heads:
        shown = [*results.dims, LOSS_HEAD, "goodput", "time [s]", PAPER_HEAD]
        columns = [index for index, head in enumerate(heads) if head in shown]
        cells = [[row[index] for index in columns] for row in rows]
        parts += [
            "",
            output.aligned("compared with the paper", [_head(heads[index], results) for index in columns], cells),
        ]
    return [*parts, *filter(None, [paper_note(results)])]
