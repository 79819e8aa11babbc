"""Verbs ``train`` and ``resume``."""

from __future__ import annotations

import argparse
import math
import sys
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from workbench.cli import options, output
from workbench.config import RunConfig, flatten, presets, registry
from workbench.config.aliases import documented_key
from workbench.config.capabilities import opens_corpus, steps_in_process
from workbench.config.given_keys import SYNC_INTERVAL, with_adapting
from workbench.config.keys import SETTINGS, all_as_typed, allowed
from workbench.config.length import BUDGET_KEYS, RunLength
from workbench.config.script_trust import admit_command
from workbench.config.typed_settings import parse_sets
from workbench.datasets.discovery import check_exists
from workbench.errors import ConfigError
from workbench.protocol.divergence import FAILED
from workbench.protocol.settings import require_live
from workbench.run_plan import plan_run, resolve_script_length
from workbench.tape.outages import SimulatedCluster, build_under, read_cluster, settings_under
from workbench.utils.files import typed, write_toml
from workbench.utils.formatting import plural
from workbench.utils.progress import ProgressCallback, reporting
from workbench.utils.run_layout import holds_run

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    import xarray as xr

    from workbench.faults.kinds import FaultPlan
    from workbench.virtual.results import TrainedRun, TrainingProgress


KEY_WIDTH = 34
"""Column at which the allowed values begin, if the value leaves room [characters]."""

USAGE = """%(prog)s [--preset NAME] [--set KEY=VALUE] [--out FOLDER]
                       [--method NAME] [--data PATH] [--faults FILE]
                       [--clock {real,virtual}] [other options] [-- COMMAND]"""

FIRST_SETTINGS = {
    "learners": "number of model replicas that train independently",
    "rounds": "length of the run, counted in merges",
    "quorum": "learners that must be ready before a merge",
    "grace": "wait for the others: none, fixed, adaptive or all",
    "grace_s": "seconds of a fixed wait; grace=200ms sets both",
    "merge": "rule that combines outer gradients, such as rda or mean",
    "sync_interval": "steps between two merges of the same fragment",
    "fragments": "number of parts of the model that are merged in turn",
    "overlap": "steps that an exchange may take while training goes on",
    "max_staleness": "merges that a contribution may miss and still be merged",
    "inner.learning_rate": "peak learning rate of the learners",
    "outer_learning_rate": "learning rate of the syncer's optimiser",
}
"""Settings that a newcomer needs, with which the help and the reference begin."""


def add_train(parser: options.Parser) -> None:
    parser.usage = USAGE
    settings = "\n".join(f"  {key:<20} {meaning}" for key, meaning in FIRST_SETTINGS.items())
    parser.description = f"{parser.description}\n\nthe main settings, for --set (--keys lists all):\n{settings}"
    options.add_config(parser)
    options.add_faults(parser)
    baseline = "train a data-parallel baseline for RUN: the same global batch, tokens, data, model and inner settings"
    under = (
        "train with the outages of SIM, which is the --out of workbench simulate or any recorded run; it also sets "
        "the number of learners and the length of the run"
    )
    batch = "with --under: a learner that has lost slices keeps its batch size, so its steps take longer"
    clock = (
        "train in real processes (default) or in simulated time; --baseline defaults to the clock of RUN, and "
        "--under to simulated time"
    )
    parser.flag("--baseline RUN", baseline, Path)
    parser.flag("--under SIM", under, Path)
    parser.flag("--keep-batch", batch)
    parser.flag("--clock", clock, ("real", "virtual"))
    parser.flag("--on", "run the learners on this machine's Ray cluster", ("ray",), "")
    parser.flag("--elastic", "with --on ray: a node that joins becomes a learner")
    parser.flag("--keys", "print all settings with value, allowed values and origin, and start no run")
    parser.shared("--out", "--mirror", "--lease", "--strict")
    parser.take_command()
    lines = [f"  {name:<11} {config.learners} learners, {config.rounds:,} merges" for name, config in presets().items()]
    parser.epilog = "\n".join(["presets:", *lines])


def run_train(arguments: argparse.Namespace) -> int:
    """Train a run and record its tape.
    Each learner is a process on this machine; so are the syncer, which merges
    their work, and an evaluator. Ctrl-C ends the run cleanly. If only the terminal
    closes, the run continues until `workbench stop`. With --clock virtual
    the protocol runs in one process: gradients are real, while the clock and the
    network are simulated. The run's folder holds config.toml, the journal and the
    tape.
    """
    from workbench.tape.run_folder import check_free, reserved_folder, stem_of
    from workbench.training.devices.process_setup import stay_on_cpu
    from workbench.training.tensors.default_fragments import fit_fragments

    if arguments.clock != "virtual":
        stay_on_cpu()
    under = _cluster_of(arguments)
    config, like, run_outages = _config_of(arguments, under)
    if arguments.keys:
        return _tell_keys(arguments, config, under)
    admit_command(config.script, arguments.trust)
    if arguments.out is not None:
        check_free(arguments.out)
    config = fit_fragments(config)
    config = resolve_script_length(config, on_this_host=not arguments.on)  # random faults are spread over that length
    faults = options.faults_of(arguments, config)
    plan = plan_run(config, arguments.clock, faults, cluster=under, keep_batch=arguments.keep_batch, like=like)
    config = plan.config
    notes = (
        *faults.notes,
        *plan.notes,
        *_alone(config),
        _other_outages(run_outages, plan.faults),
    )
    for note in filter(None, notes):
        print(f"workbench: {note}", file=sys.stderr)
    if (arguments.clock == "virtual" and arguments.on) or (arguments.elastic and not arguments.on):
        raise ConfigError("--elastic needs --on ray, and both need --clock real")
    if (mirror := options.mirror_of(arguments)) and arguments.clock == "virtual":
        raise ConfigError("--mirror needs --clock real: a run in virtual time has no host to lose")
    if config.data.source == "path":
        check_exists(config.data.path)
    with reserved_folder(arguments.out, stem_of(config)) as out:
        if arguments.clock == "real":
            from workbench.cli.live import see_through
            from workbench.engine.launch import launch

            run = launch(
                config, out, detach=True, faults=plan.faults, on=arguments.on, elastic=arguments.elastic, **mirror
            )
            code, more = see_through(run)
        else:
            code, more = _virtual(config, out, plan.faults)
    return print_summary(out, code, more, arguments.json, arguments.strict) if more else code


def _tell_keys(arguments: argparse.Namespace, config: RunConfig, under: SimulatedCluster | None) -> int:
    """Print each key with its value, its allowed values and the origin of a changed value, as TOML or JSON."""
    cluster_settings = {}
    if under is not None and arguments.baseline is None:
        cluster_settings = settings_under(under, arguments.clock)
    sources = options.sources_of(arguments).list_origins(cluster_settings)
    budget_sources = [sources[key] for key in BUDGET_KEYS if key in sources]
    length = RunLength.of(config)
    if budget_sources and length.has_budget and length.rounds is None:
        sources["rounds"] = budget_sources[0]  # the budget has replaced them
    if arguments.json:
        output.print_json(
            {
                key: {
                    "documented_key": documented_key(key),
                    "value": value,
                    "from": sources.get(key, "default"),
                    "allowed": allowed(key),
                    "help": SETTINGS[key].help,
                    "live": SETTINGS[key].live,
                    "what_if": SETTINGS[key].what_if,
                }
                for key, value in flatten(config).items()
            }
        )
        return 0
    stored_keys = {documented_key(key): key for key in SETTINGS}
    group = ""
    values = all_as_typed(flatten(config))
    for line in write_toml({documented_key(key): value for key, value in values.items()}).splitlines():
        if line.startswith("["):
            group = f"{line.strip('[]')}."
        name, is_value, _ = line.partition(" = ")
        key = stored_keys.get(group + name, "")
        origin = f"; from {sources[key]}" if key in sources else ""
        print(f"{line:<{KEY_WIDTH}} # {allowed(key)}{origin}" if is_value else line)
    return 0


def _cluster_of(arguments: argparse.Namespace) -> SimulatedCluster | None:
    """Return the simulated cluster that the run is to train under."""
    if arguments.under is not None:
        return read_cluster(arguments.under)
    if arguments.keep_batch:
        raise ConfigError("--keep-batch needs --under SIM, because learners lose slices only in a simulated cluster")
    return None


def _config_of(
    arguments: argparse.Namespace, under: SimulatedCluster | None
) -> tuple[RunConfig, RunConfig | None, str]:
    """Return the configuration to train, and for a baseline its run's and that one's outages; also set the clock."""
    if arguments.baseline is None:
        if arguments.trust and arguments.config is not None and holds_run(arguments.config.parent):
            registry.trust(registry.stored(arguments.config.parent))  # its config.toml names them only by digest
        arguments.clock = arguments.clock or ("real" if under is None else "virtual")
        if under is None:
            return options.config_of(arguments), None, ""
        config = build_under(under, options.sources_of(arguments), arguments.clock)
        return options.with_counted_epochs(config), None, ""
    from workbench.analysis.compare.baseline import baseline
    from workbench.analysis.tables import config_of
    from workbench.replay.environment import admit_parts
    from workbench.tape import open_tape

    others = ("preset", "method", "model", "config", "data", "tokenizer", "seed", "until", "command")
    if any(getattr(arguments, flag) for flag in others):
        raise ConfigError(
            "--baseline RUN takes its whole configuration from RUN; use --set KEY=VALUE to change a setting"
        )
    tape = open_tape(arguments.baseline)
    arguments.clock = arguments.clock or str(tape.attrs.get("clock") or "real")
    # As with --method data_parallel, real processes may merge less often than after each step.
    config = with_adapting(baseline(tape), [SYNC_INTERVAL]).set(parse_sets(arguments.sets))
    if arguments.trust:  # without it, --set may still replace the stored parts
        admit_parts(tape, True)
    return config, config_of(tape), str(tape.attrs.get("faults", {}).get("under", ""))


def _other_outages(run_outages: str, faults: FaultPlan) -> str:
    """Return a note if a baseline and its run have different clusters or factors, as `FaultPlan.under` names them."""
    of_run, of_baseline = (under.partition(",")[0] for under in (run_outages, faults.under))
    if not (of_run and of_baseline) or of_run == of_baseline:
        return ""
    return f"the baseline does not get the outages of its run: cluster and factor are {of_baseline}, not {of_run}"


def _alone(config: RunConfig) -> list[str]:
    """Return a note that one learner alone is no data-parallel baseline, if the run has one."""
    if config.learners > 1 or config.data.streams > 1 or not steps_in_process(config):
        return []
    return [
        "learners = 1 is not data parallel: it needs M times as many steps as M learners "
        "to process the same tokens; for a data-parallel baseline, use workbench train --baseline RUN"
    ]


def print_summary(out: Path, code: int, more: dict[str, Any], as_json: bool, strict: bool = False) -> int:
    """Print the summary of a run that is over and return its exit code.

    That is 1 if the token ledger does not balance, or if the run was ``strict`` and a learner dropped out.
    """
    from workbench.analysis.metrics.incidents import dropouts, dropouts_text
    from workbench.analysis.run_summary import summary
    from workbench.analysis.tables import config_of, tables_of
    from workbench.engine.part_warnings import variable_warnings
    from workbench.engine.remote.script_comparison import other_script_warnings
    from workbench.health.failure_warnings import FailureWarner
    from workbench.tape import open_tape
    from workbench.training.script.run_warnings import final_warnings

    tape = open_tape(out)
    results = {**summary(tape), **more, "tape": str(out)}
    gone = dropouts(tables_of(tape), config_of(tape).learners) if strict else []
    if strict:
        results["dropped_out"] = gone
    output.print_result(as_json, results, render_results(tape, results))
    if tape.attrs.get("clock") != "virtual":  # a virtual run has logged them itself
        for warning in final_warnings(out, tape) + other_script_warnings(tape) + variable_warnings(out):
            print(f"workbench: {warning}", file=sys.stderr)
    if gone:
        print(f"workbench: {dropouts_text(gone)}", file=sys.stderr)
    _say_failed_checkpoint(tape)
    FailureWarner().warn_of_tape(tape, out, since_resume=True)
    return code or (0 if is_balanced(results) and not gone else 1)


def _say_failed_checkpoint(tape: xr.DataTree) -> None:
    from workbench.tape.checkpoints.last_failure import last_checkpoint_failure

    if failure := last_checkpoint_failure(tape):
        sys.stdout.flush()  # so that it is the last line of a log that takes both streams
        _say(f"workbench: {failure}")


def _virtual(config: RunConfig, out: Path, faults: FaultPlan) -> tuple[int, dict[str, Any]]:
    from workbench.datasets import check_text
    from workbench.datasets.corpus import kept_corpus
    from workbench.virtual.train import train_config

    with kept_corpus(config.data) if opens_corpus(config) else nullcontext() as text:
        if text is not None and config.data.source == "path" and not config.data.custom:
            check_text(text, config)
            print(f"workbench: {text.describe()}", file=sys.stderr)
        return virtual_outcome(out, lambda progress: train_config(config, out, faults, progress))


def virtual_outcome(
    out: Path, go: Callable[[Callable[[TrainingProgress], None]], TrainedRun]
) -> tuple[int, dict[str, Any]]:
    """Watch a run in virtual time to its end; return its exit code, and results that its tape lacks."""
    from workbench.tape import open_tape
    from workbench.tape.checkpoints.last_failure import last_checkpoint_failure
    from workbench.tape.errors import TapeError
    from workbench.tape.run_folder import RunFolder, has_begun
    from workbench.virtual.results import RunFailed

    code = 0
    try:
        with reporting("merges") as report:
            trained = go(lambda now: _show_progress(report, now))
    except RunFailed as failure:
        print(f"workbench: {failure}", file=sys.stderr)
        code = 1
        trained = failure.run
    except KeyboardInterrupt as error:
        if has_begun(RunFolder(out)):
            closed = f"interrupted; the tape is closed: workbench inspect {typed(out)}"
            if (out / "journal").exists():
                closed += f", or continue it: workbench resume {typed(out)}"
            unsaved = ""
            with suppress(TapeError):  # it may have no event yet
                unsaved = last_checkpoint_failure(open_tape(out))
            raise KeyboardInterrupt(f"{closed}; {unsaved}" if unsaved else closed) from error
        raise
    return code, {"digest": f"{trained.digest:016x}", "virtual_s": trained.virtual_s, "wall_s": trained.wall_s}


def _show_progress(report: ProgressCallback, now: TrainingProgress) -> None:
    """Move the bar, which counts in the unit of the run's nearest limit."""
    progress = now.toward_limit
    merges = "" if progress.unit == "merges" else f"{plural(now.merges, 'merge')}, "
    total = progress.total
    if total is None:
        report(now.merges, None, remark(now))
    elif progress.unit == "seconds":
        report(round(progress.done, 1), round(total, 1), merges + remark(now), unit=progress.unit)
    else:
        report(progress.done, total, merges + remark(now), unit=progress.unit)


def is_balanced(summary: dict[str, Any]) -> bool:
    """Return whether the token fates add up to the tokens that were processed."""
    fates = ("merged", "overwritten", "not_merged", "blended", "lost", "rolled_back", "local")
    total = sum(summary[f"tokens_{fate}"] for fate in fates)
    return math.isclose(total, summary["tokens_processed"], rel_tol=1e-9, abs_tol=1e-6)


def remark(now: TrainingProgress) -> str:
    """Return the remark beside the bar: virtual time, loss, and the reason if nothing merges."""
    parts = [f"{now.time_s:.1f} s virtual"]
    if now.loss is not None:
        parts.append(f"loss {now.loss:.3f}")
    if now.waits_for:
        parts.append(now.waits_for)
    return ", ".join(parts)


def render_results(tape: xr.DataTree, results: dict[str, Any]) -> Iterator[Any]:
    """Yield the results in the words of ``workbench inspect``, and the next commands."""
    from workbench.analysis.reports import overview as report_overview
    from workbench.cli import overview
    from workbench.cli.tables import verdict
    from workbench.utils.formatting import seconds

    report = report_overview(tape)
    path = results["tape"]
    wall_time = seconds(results["wall_s"]) + (" since the resume" if report["incidents"]["resumes"] else "")
    more = [("wall time", wall_time), ("weights", f"hash {results['digest']}")]
    yield from overview.header(path, report["run"])
    yield from overview.failures(report)
    yield output.pairs("", [*overview.summary_lines(report), *more])
    yield verdict(report["ledger"])
    yield from overview.incidents(report)
    yield from output.next_commands(path, has_script=bool(tape.attrs.get("script")))
    if report["run"]["state"] == "stopped" and report["run"]["state_reason"] not in FAILED:
        yield output.resume_command(path, has_script=bool(tape.attrs.get("script")))


def add_resume(parser: options.Parser) -> None:
    parser.shared("run or URL")
    parser.add_argument(
        "--checkpoint",
        "--snapshot",
        metavar="N",
        type=int,
        help="go back to checkpoint N, and resume from there",
    )
    parser.flag("--no-faults", "drop planned faults that are still due, and end lasting ones")
    parser.several(
        "--set KEY=VALUE",
        "change a live setting before resuming, such as a merge rule that crashes; or inner.mesh or inner.meshes",
        dest="sets",
    )
    parser.flag("--out FOLDER", "with a URL: folder of the run on this host (default: a new one in runs/)", Path)
    parser.flag("--listen ADDRESS", "with a URL: start no learners, and wait for them at tcp://HOST:PORT")
    parser.flag("--keys FOLDER", "with --listen: folder of the run's keys", Path)
    parser.flag("--mirror URL", "with a folder: a new mirror, or the run's own after a move to another disk or host")
    parser.shared("--data", "--strict", "--trust")


def run_resume(arguments: argparse.Namespace) -> int:
    """Continue a run that was stopped, or that crashed, for example in a power cut.
    Normally no merge is lost: the run continues with its last merged weights, and
    with the optimiser state of its newest checkpoint. If the weights on disk are
    damaged, or with --checkpoint N, it goes back to a checkpoint. Later events stay
    on the tape, and their tokens count as rolled back. The same tape continues, and
    replays as one run. Planned faults (--faults, --chaos) that are still due will
    be injected. The run's clock stands still while nothing runs.
    With the URL of a mirror, the run continues on this host once its lease has run
    out: from its last merge if it was stopped, else from its newest checkpoint.
    """
    from workbench.cli.live import see_through
    from workbench.cli.multihost import listening_of, print_joining
    from workbench.engine.resume import ResumeRequest, refuse_mirror, resume, resume_stored
    from workbench.faults.plan import rest_line
    from workbench.tape.checkpoints.resume_point import rest_for, resumable, split_mesh_changes, with_corpus_at
    from workbench.tape.mirror.bucket import is_mirror
    from workbench.training.devices.process_setup import stay_on_cpu

    stay_on_cpu()
    path = arguments.run
    checkpoint = arguments.checkpoint
    trust = arguments.trust
    if checkpoint is not None and checkpoint < 1:
        raise ConfigError(f"--checkpoint {checkpoint}; allowed: the number of a checkpoint, from 1")
    settings = parse_sets(arguments.sets)
    faults = not arguments.no_faults
    _, live_settings = split_mesh_changes(settings)
    for key in live_settings:
        require_live(key)
    if arguments.keys is not None and arguments.listen is None:
        raise ConfigError("--keys needs --listen ADDRESS")
    if is_mirror(path) or arguments.out or arguments.listen:
        refuse_mirror(arguments.mirror)
        listening = listening_of(arguments) if arguments.listen else None
        run = resume(path, checkpoint, True, faults, trust, arguments.data, arguments.out, listening, **settings)
        code, more = see_through(run, lambda: print_joining(run, listening, 0) if listening else None)
        return print_summary(run.path, code, more, arguments.json, arguments.strict) if more else code
    path = Path(path)
    stored = with_corpus_at(resumable(path, checkpoint), arguments.data)
    _say(rest_line(rest_for(stored, faults)) if faults else "")
    if stored.header.get("clock") == "real":
        run = resume_stored(stored, ResumeRequest(checkpoint, faults), True, trust, settings, mirror=arguments.mirror)
        code, more = see_through(run)
    else:
        refuse_mirror(arguments.mirror)
        from workbench.virtual.resume import resume_virtual

        code, more = virtual_outcome(
            path,
            lambda progress: resume_virtual(stored, checkpoint, progress, faults, _say, trust, settings),
        )
    return print_summary(path, code, more, arguments.json, arguments.strict) if more else code


def _say(line: str) -> None:
    if line:
        print(line, file=sys.stderr, flush=True)
