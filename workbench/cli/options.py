"""The argument parser, the flags that several verbs share, and the functions that read those flags."""

import argparse
import math
import sys
from collections.abc import Iterable
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

from workbench.cli.shell import print_note
from workbench.config import PRESETS, RunConfig
from workbench.config.data_paths import as_glob, join_paths, missing_paths
from workbench.config.keys import CHOICES
from workbench.config.length.budgets import parse_until
from workbench.config.methods import METHODS
from workbench.config.sources import ConfigSources
from workbench.config.typed_settings import find_group_key, parse_sets
from workbench.errors import ConfigError
from workbench.importers.notation import DATE_ORDERS, DECIMAL_MARKS
from workbench.utils.paths import scheme_of, url_refusal

if TYPE_CHECKING:
    from workbench.faults.kinds import FaultPlan

SHARED: dict[str, tuple[Any, ...]] = {
    "run": ("run RUN", "folder of a run (the --out of workbench train)", Path),
    "run or URL": ("run RUN", "folder of a run, or the URL of its mirror"),
    "--mirror": ("--mirror URL", "copy journal, checkpoints and tape to s3://, gs://, az:// or a folder"),
    "--lease": (
        "--lease S",
        "seconds of silence after which another host may take over a mirrored run, 6 or more (default: 30)",
        float,
    ),
    "--out": ("--out FOLDER", "folder of the run (default: a new one in runs/)", Path),
    "--data": ("--data PATH", "where the run's corpus is now, or the standard library that it trained on"),
    "--decimal": ("--decimal MARK", "decimal mark of a log that does not show it: . or ,", DECIMAL_MARKS),
    "--date-order": ("--date-order ORDER", "order of dates in a log that does not show it: dmy, mdy, ymd", DATE_ORDERS),
    "--log-unit": ("--log-unit UNIT", "unit of a failure log's times, if they are numbers: s, min, h, d, …"),
    "--log-days": ("--log-days D", "days that a failure log covers, including those without a failure", float),
    "--strict": ("--strict", "exit with code 1 if a learner dropped out of the run, and name it"),
    "--trust": ("--trust", "allow code that a run or a file of settings has: custom parts, and a script's command"),
}
"""Flags that mean the same in several verbs, as arguments of `Parser.flag`."""
FAILURE_LOG_FLAGS = ("--log-unit", "--log-days", "--decimal", "--date-order")
"""Flags of every verb that reads a failure log; `read_log_flags` reads them."""

FOR_A_SETTING = {
    "method": "method",
    "model": "model",
    "devices": "machine.devices",
    "mesh": "inner.mesh",
    "shards": "shards",
    "syncers": "machine.syncers",
    "seed": "seed",
    "tokenizer": "data.tokenizer",
}
"""Settings that have a flag of their own, by its name."""


def _parse_local_path(text: str) -> Path:
    """Return a path, and refuse a URL."""
    if scheme_of(text):
        raise argparse.ArgumentTypeError(url_refusal(text))
    return Path(text)


class Parser(argparse.ArgumentParser):
    """Argument parser that raises `ConfigError` instead of printing its usage and exiting."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.register("type", Path, _parse_local_path)
        self._takes_command = False

    def flag(self, name: str, about: str, kind: Any = None, default: Any = None, **more: Any) -> None:
        """Add a flag or a positional argument.

        Parameters
        ----------
        name
            The flag as its help shows it, such as ``--seeds N``. One with neither a value nor choices is a switch.
        about
            Its line of help.
        kind
            Type of the value, or a tuple of the allowed words. The default is text.
        default
            Value if the flag is not given. That of a switch is always False.
        **more
            Further arguments of ``add_argument``.
        """
        flag, _, metavar = name.partition(" ")
        if isinstance(kind, tuple):
            self.add_argument(flag, help=about, choices=kind, metavar=metavar or None, default=default, **more)
        elif metavar:
            self.add_argument(flag, help=about, type=kind, metavar=metavar, default=default, **more)
        else:
            self.add_argument(flag, help=about, action="store_true", **more)

    def several(self, name: str, about: str, **more: Any) -> None:
        """Add a flag that may be repeated; its value is the list of all texts."""
        self.flag(name, f"{about}; may be repeated", default=[], action="append", **more)

    def shared(self, *names: str) -> None:
        """Add flags of `SHARED`."""
        for name in names:
            if name == "--data":
                self.flag(*SHARED[name], action="append")
            else:
                self.flag(*SHARED[name])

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
        """Parse the flags, split off a script's command, and join all paths of --data into one text."""
        words = list(sys.argv[1:] if args is None else args)
        command: list[str] = []
        if self._takes_command and "--" in words:
            separator = words.index("--")
            command = words[separator + 1 :]
            words = words[:separator]
            if not command:
                self.error("-- needs the command of a training script, as in -- python train.py")

        arguments, unknown = super().parse_known_args(words, namespace)
        if self._takes_command:
            arguments.command = command

        if isinstance(getattr(arguments, "data", None), list):
            globbed_paths = _find_globbed_paths(words)
            paths = arguments.data + [word for word in unknown if word in globbed_paths]
            if len(arguments.data) == 1:  # a file that is named is read, but nobody named the scripts in FOLDER/*
                paths = as_glob(paths)
            arguments.data = self._join_data_paths(paths)
            unknown = [word for word in unknown if word not in globbed_paths]
        return arguments, unknown

    def _join_data_paths(self, paths: list[str]) -> str:
        """Return the paths of --data as one text. If there are several, refuse any that does not exist."""
        if len(paths) == 1:
            return paths[0]
        joined = join_paths(paths)
        for path in missing_paths(joined):
            self.error(f"--data {path} does not exist")
        return joined


def _find_globbed_paths(words: list[str]) -> set[str]:
    """Return the words between the value of a --data and the next flag, where a shell puts the rest of a glob.

    ``nargs="+"`` cannot do this, because it would swallow the RUN of ``replay --data PATH RUN``.
    """
    paths: set[str] = set()
    for index, word in enumerate(words):
        if word == "--data":
            paths.update(takewhile(lambda later: not later.startswith("-"), words[index + 2 :]))
    return paths


def add_config(parser: Parser) -> None:
    """Add the flags that describe a run's config, which `build_config` reads."""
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
    parser.flag("--shards N", "processes that hold and merge the fragments, each behind its own link (default: none)")
    parser.flag("--syncers N", "processes that share the merging of the fragments (default: 1); more can be slower")
    parser.flag("--data PATH", data, action="append")
    parser.flag("--tokenizer NAME", "hf:OWNER/NAME, a tokenizer.json, or a folder with one (default: bytes)")
    parser.set_defaults(command=[], trust=False)


def build_config(arguments: argparse.Namespace) -> RunConfig:
    """Return the config that the flags of `add_config` describe, with its epochs converted to tokens."""
    return convert_epochs(read_config_sources(arguments).build())


def convert_epochs(config: RunConfig) -> RunConfig:
    """Return the config with its budget of epochs converted to tokens, if it has one.

    The module for that is imported only then.
    """
    if not config.until.epochs and not config.until.sequences:
        return config
    from workbench.training.batches.token_counts import resolve_epochs

    return resolve_epochs(config)


def read_config_sources(arguments: argparse.Namespace) -> ConfigSources:
    """Return the sources of a config from the flags of `add_config`."""
    sets = list_assignments(arguments)
    script_settings = read_script_settings(arguments, sets)
    return ConfigSources(
        preset=arguments.preset, toml=arguments.config, sets=sets, overrides=script_settings, trust=arguments.trust
    )


def read_script_settings(arguments: argparse.Namespace, sets: Iterable[str] = ()) -> dict[str, Any]:
    """Return the settings for ``-- COMMAND``, if it is given. ``sets`` may name the script's working folder."""
    if not arguments.command:
        return {}
    return {"script": arguments.command, "script.cwd": parse_sets(sets).get("script.cwd", "")}


def list_assignments(arguments: argparse.Namespace) -> list[str]:
    """Return ``KEY=VALUE`` texts for --set, --until, --data and the flags of `FOR_A_SETTING`."""
    sets = list(arguments.sets)
    for flag, key in FOR_A_SETTING.items():
        value = getattr(arguments, flag)
        if value is not None:
            sets.append(f"{key}={value}")

    for name, limit in parse_until(arguments.until).items():
        if name == "tokens":
            limit = math.ceil(limit)
        sets.append(f"until.{name}={limit}")

    data = arguments.data
    if data is not None:
        key = find_group_key("data", data)  # the value may be a path, a built-in source or a custom function
        if key == "data.path":
            sets.append("data.source=path")
            data = join_paths(data)  # each made absolute, with ":" between them
        sets.append(f"{key}={data}")
    return sets


def add_faults(parser: Parser) -> None:
    """Add the flags that plan faults, which `read_fault_flags` reads."""
    faults = "planned faults: a TOML file with [[fault]] tables, or a cluster's failure log (CSV, JSON, sacct)"
    length = (
        "with a failure log: duration to which the log is scaled, as in 10m (default: the expected length of the run)"
    )
    chaos = "random faults, as in mtbi=40s,kinds=kill,stall (each learner is hit every 40 s on average)"
    parser.flag("--faults FILE", faults, Path)
    parser.flag("--faults-in TIME", length)
    parser.shared(*FAILURE_LOG_FLAGS)
    parser.flag("--chaos SPEC", chaos)


def read_log_flags(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return the options of `workbench.read_failures` that the `FAILURE_LOG_FLAGS` give."""
    return omit_none(
        unit=arguments.log_unit, days=arguments.log_days, decimal=arguments.decimal, date_order=arguments.date_order
    )


def read_fault_flags(arguments: argparse.Namespace, config: RunConfig) -> FaultPlan:
    """Return the fault plan from the flags of `add_faults`. It is empty without them."""
    from workbench.cluster_sim.fault_files import read_fault_file
    from workbench.faults.chaos import parse_chaos
    from workbench.faults.kinds import FaultPlan
    from workbench.faults.plan import draw_virtual_chaos
    from workbench.training.batches.token_counts import estimate_seconds

    plan = FaultPlan()
    if arguments.faults is not None:
        plan += read_fault_file(arguments.faults, config, arguments.faults_in, **read_log_flags(arguments))
    elif arguments.faults_in is not None:
        raise ConfigError("--faults-in needs a failure log; give one with --faults FILE")

    if arguments.chaos is None:
        return plan
    if arguments.clock == "virtual":
        return plan + draw_virtual_chaos(arguments.chaos, config, estimate_seconds(config))
    return plan + parse_chaos(arguments.chaos, config, horizon_s=None)  # the length of a real run is unknown


def read_mirror_flags(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return the arguments of `workbench.launch` that --mirror and --lease stand for."""
    if arguments.mirror is None and arguments.lease is not None:
        raise ConfigError("--lease needs --mirror URL")
    return omit_none(mirror=arguments.mirror, lease_s=arguments.lease)


def omit_none(**values: Any) -> dict[str, Any]:
    """Return the values of the flags that were given, by name."""
    return {name: value for name, value in values.items() if value is not None}


def fetch_run(run: str) -> tuple[Path, bool]:
    """Return a local folder with a run, and whether it is still being written. A mirror is copied temporarily."""
    from workbench.tape import being_written
    from workbench.tape.mirror.bucket import is_mirror
    from workbench.tape.mirror.copies import open_mirror, temporary_copy

    if not is_mirror(run):
        return Path(run), being_written(run)

    mirror = open_mirror(run)
    if mirror.entry.contents.state != "held":  # no host holds its lease
        return temporary_copy(mirror), False
    age_s = mirror.age_s()
    print_note(f"{mirror.url} was last written {age_s:.0f} s ago")
    return temporary_copy(mirror), age_s < mirror.entry.lease_s


def parse_numbers(text: str | None, example: str) -> list[float]:
    """Return the comma-separated numbers of a flag's value. ``example`` shows the flag with a valid value."""
    if text is None:
        return []
    try:
        return [float(part) for part in text.split(",") if part.strip()]
    except ValueError as error:
        raise ConfigError(f"{example.split()[0]} {text} is not a list of numbers; type {example}") from error
