"""Verb ``train``."""

import argparse
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any

from workbench.cli import options
from workbench.cli.options import Parser
from workbench.cli.output import print_json
from workbench.cli.run_results import print_summary, watch_virtual_run
from workbench.cli.shell import print_note
from workbench.config import RunConfig, flatten, presets, registry
from workbench.config.capabilities import opens_corpus
from workbench.config.given_keys import with_adapting
from workbench.config.keys import SETTINGS, all_as_typed, allowed
from workbench.config.length import BUDGET_KEYS, RunLength
from workbench.config.script_trust import admit_command
from workbench.config.typed_settings import parse_sets
from workbench.datasets.discovery import check_exists
from workbench.errors import ConfigError
from workbench.run_plan import list_baseline_notes, plan_run, resolve_script_length
from workbench.tape.outages import SimulatedCluster, build_under, read_cluster, settings_under
from workbench.utils.files import write_toml
from workbench.utils.run_layout import holds_run

if TYPE_CHECKING:
    from workbench.faults.kinds import FaultPlan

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


def add_train(parser: Parser) -> None:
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
    parser.flag("--on", "run the learners on this machine's Ray cluster", ("ray",), default="")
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
    from workbench.tape.run_folder import check_free
    from workbench.training.devices.process_setup import stay_on_cpu
    from workbench.training.tensors.default_fragments import fit_fragments

    if arguments.clock != "virtual":
        stay_on_cpu()
    cluster = None
    if arguments.under is not None:
        cluster = read_cluster(arguments.under)
    elif arguments.keep_batch:
        raise ConfigError("--keep-batch needs --under SIM, because learners lose slices only in a simulated cluster")

    parent_config = None
    parent_outages = ""
    if arguments.baseline is None:
        config = _build_config(arguments, cluster)
    else:
        config, parent_config, parent_outages = _build_baseline_config(arguments)
    if arguments.keys:
        _print_settings(arguments, config, cluster)
        return 0

    admit_command(config.script, arguments.trust)
    if arguments.out is not None:
        check_free(arguments.out)
    config = fit_fragments(config)
    config = resolve_script_length(config, on_this_host=not arguments.on)  # random faults are spread over that length
    faults = options.read_fault_flags(arguments, config)
    plan = plan_run(
        config, arguments.clock, faults, cluster=cluster, keep_batch=arguments.keep_batch, like=parent_config
    )
    for note in (*faults.notes, *plan.notes, *list_baseline_notes(plan, parent_outages)):
        if note:
            print_note(note)
    return _train(arguments, plan.config, plan.faults)


def _build_config(arguments: argparse.Namespace, cluster: SimulatedCluster | None) -> RunConfig:
    """Return the config that the flags describe, and give ``arguments.clock`` its default."""
    if arguments.trust and arguments.config is not None and holds_run(arguments.config.parent):
        registry.trust(registry.stored(arguments.config.parent))  # a run's config.toml names its parts only by digest
    if cluster is None:
        arguments.clock = arguments.clock or "real"
        return options.build_config(arguments)
    arguments.clock = arguments.clock or "virtual"
    return options.convert_epochs(build_under(cluster, options.read_config_sources(arguments), arguments.clock))


def _build_baseline_config(arguments: argparse.Namespace) -> tuple[RunConfig, RunConfig, str]:
    """Read the run of --baseline, and make its clock the default of ``arguments.clock``.

    Returns the config of the baseline, the config of that run, and the description of the simulated cluster under whose
    outages that run trained, which is empty if there was none.
    """
    from workbench.analysis.compare.baseline import baseline
    from workbench.analysis.tables import config_of
    from workbench.replay.environment import admit_parts
    from workbench.tape import open_tape

    config_flags = ("preset", "method", "model", "config", "data", "tokenizer", "seed", "until", "command")
    if any(getattr(arguments, flag) for flag in config_flags):
        raise ConfigError(
            "--baseline RUN takes its whole configuration from RUN; use --set KEY=VALUE to change a setting"
        )
    tape = open_tape(arguments.baseline)
    arguments.clock = arguments.clock or tape.attrs.get("clock") or "real"
    settings = parse_sets(options.list_assignments(arguments))
    # The sync interval counts as a default, not as given: as with --method data_parallel, real processes may then merge
    # less often than after each step.
    config = with_adapting(baseline(tape), ["sync_interval"]).set(settings)
    if arguments.trust:  # without it, --set may still replace the stored parts
        admit_parts(tape, trust=True)
    return config, config_of(tape), tape.attrs.get("faults", {}).get("under", "")


def _train(arguments: argparse.Namespace, config: RunConfig, faults: FaultPlan) -> int:
    """Train a planned run on the clock that the flags choose, print its summary, and return the exit code."""
    from workbench.tape.run_folder import reserved_folder, stem_of

    is_virtual = arguments.clock == "virtual"
    if (is_virtual and arguments.on) or (arguments.elastic and not arguments.on):
        raise ConfigError("--elastic needs --on ray, and both need --clock real")
    mirror = options.read_mirror_flags(arguments)
    if mirror and is_virtual:
        raise ConfigError("--mirror needs --clock real: a run in virtual time has no host to lose")
    if config.data.source == "path":
        check_exists(config.data.path)

    with reserved_folder(arguments.out, stem_of(config)) as out:
        if is_virtual:
            code, extra_results = _train_in_virtual_time(config, out, faults)
        else:
            from workbench.cli.live import watch_until_ended
            from workbench.engine.launch import launch

            run = launch(config, out, detach=True, faults=faults, on=arguments.on, elastic=arguments.elastic, **mirror)
            code, extra_results = watch_until_ended(run)
    return print_summary(out, code, extra_results, arguments.json, arguments.strict)


def _train_in_virtual_time(config: RunConfig, out: Path, faults: FaultPlan) -> tuple[int, dict[str, Any]]:
    """Train a run in this process, and return what `watch_virtual_run` returns.

    A corpus from the user's files is checked and described first.
    """
    from workbench.datasets import check_text
    from workbench.datasets.corpus import kept_corpus
    from workbench.virtual.train import train_config

    with kept_corpus(config.data) if opens_corpus(config) else nullcontext() as corpus:
        if corpus is not None and config.data.source == "path" and not config.data.custom:
            check_text(corpus, config)
            is_validation_inferred = bool(corpus.validation_names) and not config.data.validation
            if not is_validation_inferred:  # otherwise `train_config` logs this line
                print_note(corpus.describe())
        return watch_virtual_run(out, lambda progress: train_config(config, out, faults, progress))


def _print_settings(arguments: argparse.Namespace, config: RunConfig, cluster: SimulatedCluster | None) -> None:
    """Print each setting with its value, its allowed values and the origin of a changed value, as TOML or JSON."""
    cluster_settings = {}
    if cluster is not None and arguments.baseline is None:
        cluster_settings = settings_under(cluster, arguments.clock)
    origins = options.read_config_sources(arguments).list_origins(cluster_settings)
    budget_origins = [origins[key] for key in BUDGET_KEYS if key in origins]
    length = RunLength.of(config)
    if budget_origins and length.has_budget and length.rounds is None:
        origins["rounds"] = budget_origins[0]  # a budget has replaced the number of rounds

    values = flatten(config)
    if arguments.json:
        print_json({key: _describe_setting(key, value, origins) for key, value in values.items()})
    else:
        _print_commented_toml(values, origins)


def _describe_setting(key: str, value: Any, origins: dict[str, str]) -> dict[str, Any]:
    """Return a setting's entry in ``--keys --json``. ``origins`` says where each changed value comes from."""
    setting = SETTINGS[key]
    return {
        "value": value,
        "from": origins.get(key, "default"),
        "allowed": allowed(key),
        "help": setting.help,
        "live": setting.live,
        "what_if": setting.what_if,
    }


def _print_commented_toml(values: dict[str, Any], origins: dict[str, str]) -> None:
    """Print settings as TOML, with allowed values and origin in a comment."""
    toml = write_toml(all_as_typed(values))
    group = ""
    for line in toml.splitlines():
        if line.startswith("["):
            group = f"{line.strip('[]')}."
        name, equals, _ = line.partition(" = ")
        if equals:
            key = group + name
            line = f"{line:<{KEY_WIDTH}} # {allowed(key)}"
            if key in origins:
                line += f"; from {origins[key]}"
        print(line)
