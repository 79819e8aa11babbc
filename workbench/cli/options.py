"""Flags that several verbs share, and the configuration, fault plan, folder or tape for which they stand."""

from __future__ import annotations

import argparse
import math
import sys
from collections.abc import Iterable
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

from workbench.config import PRESETS, RunConfig
from workbench.config.data_paths import join_paths, missing_paths
from workbench.config.keys import CHOICES
from workbench.config.methods import METHODS, parse_until
from workbench.config.sources import ConfigSources
from workbench.config.typed_numbers import seconds_of
from workbench.config.typed_settings import find_group_key, parse_sets
from workbench.errors import ConfigError
from workbench.utils.paths import scheme_of, url_refusal

if TYPE_CHECKING:
    import xarray as xr

    from workbench.faults.kinds import FaultPlan

SCENARIOS = Path(__file__).parents[1] / "scenarios"
"""Scenarios that have a name."""

SHARED: dict[str, tuple[Any, ...]] = {
    "run": ("run RUN", "folder of a run (the --out of workbench train)", Path),
    "run or URL": ("run RUN", "folder of a run, or the URL of its mirror"),
    "--mirror": ("--mirror URL", "copy journal, checkpoints and tape to s3://, gs://, az:// or a folder"),
    "--lease": (
        "--lease S",
        "seconds of silence after which another host may take over a mirrored run (default: 30)",
        float,
    ),
    "--out": ("--out FOLDER", "folder of the run (default: a new one in runs/)", Path),
    "--data": ("--data PATH", "new path of the run's corpus, if it has moved"),
    "--strict": ("--strict", "exit with code 1 if a learner dropped out of the run, and name it"),
    "--trust": ("--trust", "allow code that is stored in a run: its custom parts, and its script's command"),
}
"""Flags that mean the same in several verbs, as arguments of `Parser.flag`."""

FOR_A_SETTING = {
    "method": "method",
    "model": "model",
    "devices": "machine.devices",
    "mesh": "inner.mesh",
    "syncers": "machine.syncers",
    "seed": "seed",
    "tokenizer": "data.tokenizer",
}
"""Settings that have a flag of their own, by its name."""


def _local_path(text: str) -> Path:
    if scheme_of(text):
        raise argparse.ArgumentTypeError(url_refusal(text))
    return Path(text)


class Parser(argparse.ArgumentParser):
    """Argument parser that raises `ConfigError` instead of printing its usage and leaving."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.register("type", Path, _local_path)
        self._takes_command = False

    def take_command(self) -> None:
        """Accept a script's command after ``--``, as ``command`` of the result, and ``--trust`` for a stored one."""
        self._takes_command = True
        self.shared("--trust")
        self.add_argument_group(
            "a training script of your own", "the script's command, after all options: -- python train.py --lr 3e-4"
        )

    def error(self, message: str) -> NoReturn:
        """Raise the error as one line that refers to the help."""
        raise ConfigError(f"{message} (see {self.prog} --help)")

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> tuple[Any, list[str]]:
        """Parse, and join all paths of --data: those of repeated flags, and those that a shell made of a glob.

        ``nargs="+"`` would swallow the RUN of ``replay --data PATH RUN``.
        """
        words = list(sys.argv[1:] if args is None else args)
        words, command = self._split_command(words)
        arguments, unknown = super().parse_known_args(words, namespace)
        if self._takes_command:
            arguments.command = command
        paths = getattr(arguments, "data", None)
        if not isinstance(paths, list):
            return arguments, unknown
        after_flag = {
            path
            for index, word in enumerate(words)
            if word == "--data"
            for path in takewhile(lambda word: not word.startswith("-"), words[index + 2 :])
        }
        paths += [word for word in unknown if word in after_flag]
        arguments.data = paths[0] if len(paths) == 1 else join_paths(paths)
        if len(paths) > 1 and (missing := missing_paths(arguments.data)):
            self.error(f"--data {missing[0]} does not exist")
        return arguments, [word for word in unknown if word not in after_flag]

    def _split_command(self, words: list[str]) -> tuple[list[str], list[str]]:
        if not self._takes_command or "--" not in words:
            return words, []
        index = words.index("--")
        if not words[index + 1 :]:
            self.error("-- needs the command of a training script, as in -- python train.py")
        return words[:index], words[index + 1 :]

    def flag(self, name: str, about: str, kind: Any = None, default: Any = None, **more: Any) -> None:
        """Add a flag as its help shows it, ``--seeds N``; one without a value is a switch.

        ``kind`` is the type of the value, or a tuple of the allowed words.
        """
        word, _, value = name.partition(" ")
        if isinstance(kind, tuple):
            more |= {"choices": kind, "metavar": value or None, "default": default}
        elif value:
            more |= {"type": kind, "metavar": value, "default": default}
        else:
            more["action"] = "store_true"
        self.add_argument(word, help=about, **more)

    def several(self, name: str, about: str, **more: Any) -> None:
        """Add a flag that may be repeated; its value is the list of all texts."""
        self.flag(name, f"{about}; may be repeated", default=[], action="append", **more)

    def shared(self, *names: str) -> None:
        """Add some of `SHARED`."""
        for name in names:
            self.flag(*SHARED[name], **({"action": "append"} if name == "--data" else {}))


def add_config(parser: Parser) -> None:
    data = "files, folders or globs of text, JSONL, Parquet or token shards, or a folder of images; may be repeated"
    parser.flag("--preset NAME", f"starting point: {', '.join(PRESETS)}")
    parser.flag("--method NAME", f"training method: {', '.join(METHODS)}")
    parser.flag("--model NAME", f"{', '.join(CHOICES['model.kind'])}; or start from hf:OWNER/NAME, a folder or a run")
    parser.flag("--config FILE", "TOML file of settings", Path)
    parser.several("--set KEY=VALUE", "change one setting", dest="sets")
    parser.several("--until WHAT=N", "end the run at tokens=1e6, epochs=1, seconds=60 or loss=2.0 (sets until.WHAT)")
    parser.flag("--seed N", "random seed")
    parser.flag("--devices LIST", "GPUs or TPU chips: auto, or a list for each learner, as in '0,1 2-3'")
    parser.flag("--mesh AXES", "devices of each learner, as in data=4 or data=2,model=2")
    parser.flag("--syncers N", "processes that share the merging of the fragments (default: 1); more can be slower")
    parser.flag("--data PATH", data, action="append")
    parser.flag("--tokenizer NAME", "hf:OWNER/NAME, a tokenizer.json, or a folder with one (default: bytes)")
    parser.set_defaults(command=[])


def sources_of(arguments: argparse.Namespace) -> ConfigSources:
    """Return the sources of a configuration from the flags of `add_config`."""
    sets = sets_of(arguments)
    return ConfigSources(arguments.preset, arguments.config, sets, script_of(arguments, sets))


def config_of(arguments: argparse.Namespace) -> RunConfig:
    """Return the configuration from the flags of `add_config`, with its epochs as tokens."""
    return with_counted_epochs(sources_of(arguments).build())


def with_counted_epochs(config: RunConfig) -> RunConfig:
    if not config.until.epochs:
        return config
    from workbench.training.batches.token_counts import resolve_epochs

    return resolve_epochs(config)


def script_of(arguments: argparse.Namespace, sets: Iterable[str] = ()) -> dict[str, Any]:
    """Return the settings that ``-- COMMAND`` stands for, with a working folder among ``sets``; none without it."""
    if not arguments.command:
        return {}
    return {"script": arguments.command, "script.cwd": parse_sets(sets).get("script.cwd", "")}


def sets_of(arguments: argparse.Namespace) -> list[str]:
    """Return the ``KEY=VALUE`` texts that --set, --until and the flags for one setting stand for."""
    given = {key: getattr(arguments, flag) for flag, key in FOR_A_SETTING.items()}
    sets = [*arguments.sets, *(f"{key}={value}" for key, value in given.items() if value is not None)]
    for name, limit in parse_until(arguments.until).items():
        sets.append(f"until.{name}={math.ceil(limit) if name == 'tokens' else limit}")
    if arguments.data is not None:
        key = find_group_key("data", arguments.data)
        value = arguments.data
        sets += ["data.source=path", f"{key}={join_paths(value)}"] if key == "data.path" else [f"{key}={value}"]
    return sets


def add_faults(parser: Parser) -> None:
    faults = "planned faults: a TOML file with [[fault]] tables, or a cluster's failure log (CSV, JSON, sacct)"
    length = (
        "with a failure log: duration to which the log is scaled, as in 10m (default: the expected length of the run)"
    )
    chaos = "random faults, as in mtbi=40s,kinds=kill,stall (each learner is hit every 40 s on average)"
    parser.flag("--faults FILE", faults, Path)
    parser.flag("--faults-in TIME", length)
    parser.flag("--chaos SPEC", chaos)


def faults_of(arguments: argparse.Namespace, config: RunConfig) -> FaultPlan:
    """Return the fault plan from the flags of `add_faults`, empty without them."""
    from workbench.faults.kinds import FaultPlan
    from workbench.faults.plan import virtual_chaos
    from workbench.faults.scenario import parse_chaos
    from workbench.training.batches.token_counts import estimate_seconds

    plan = FaultPlan()
    if arguments.faults is not None:
        plan += faults_in(arguments.faults, config, arguments.faults_in)
    elif arguments.faults_in is not None:
        raise ConfigError("--faults-in needs a failure log; give one with --faults FILE")
    if arguments.chaos is not None:
        if arguments.clock == "virtual":
            plan += virtual_chaos(arguments.chaos, config, estimate_seconds(config))
        else:
            plan += parse_chaos(arguments.chaos, config, None)
    return plan


def faults_in(path: Path, config: RunConfig, length: str | None = None) -> FaultPlan:
    """Return the faults of a scenario, or those of a failure log, compressed into ``length`` of the run."""
    from workbench.faults.scenario import is_scenario, load_faults

    known = {each.stem: each for each in SCENARIOS.glob("*.toml")}
    path = path if path.exists() else known.get(str(path), path)
    if not path.exists():
        names = ", ".join(sorted(known))
        raise ConfigError(f"--faults {path} cannot be read: no such file; allowed: a file, or {names}")
    if is_scenario(path):
        if length is not None:
            raise ConfigError(f"--faults-in needs a failure log; {path} is a scenario, whose times count as written")
        return load_faults(path, config)
    from workbench.cluster_sim.failure_logs import read_failures

    try:
        in_s = None if length is None else seconds_of(length)
    except ValueError as error:
        raise ConfigError(f"--faults-in: {error}") from error
    return read_failures(path).faults(config, in_s)


def mirror_of(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return the arguments of `workbench.launch` that --mirror and --lease stand for."""
    if arguments.mirror is None and arguments.lease is not None:
        raise ConfigError("--lease needs --mirror URL")
    given = {"mirror": arguments.mirror, "lease_s": arguments.lease}
    return {name: value for name, value in given.items() if value is not None}


def readable(run: str) -> tuple[Path, bool]:
    """Return the folder of a run, a temporary copy for a mirror, and whether the run is being written."""
    from workbench.tape import being_written
    from workbench.tape.mirror.bucket import is_mirror
    from workbench.tape.mirror.copies import open_mirror, temporary_copy

    if not is_mirror(run):
        return Path(run), being_written(run)
    mirror = open_mirror(run)
    if mirror.entry.contents.state != "held":
        return temporary_copy(mirror), False
    age_s = mirror.age_s()
    print(f"workbench: {mirror.url} was last written {age_s:.0f} s ago", file=sys.stderr)
    return temporary_copy(mirror), age_s < mirror.entry.lease_s


def numbers_in(text: str | None, example: str) -> list[float]:
    """Return the numbers between the commas of a text, none for None; ``example`` is the flag with good ones."""
    try:
        return [float(part) for part in (text or "").split(",") if part.strip()]
    except ValueError as error:
        raise ConfigError(f"{example.split()[0]} {text} is not a list of numbers; type {example}") from error


def opened(run: Path) -> xr.DataTree:
    """Return the tape of a run with recorded events; else raise `TapeError` with the reason why there are none."""
    from workbench.tape import RunFolder, open_tape
    from workbench.tape.run_folder import nothing_recorded

    tape = open_tape(run)
    if "events" in tape.children and not tape["events"].sizes["event"] and not tape.attrs["closed"]:
        raise nothing_recorded(RunFolder(run))
    return tape
