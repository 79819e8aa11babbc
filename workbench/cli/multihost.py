"""Verbs of a run with standalone learners, on any machine: ``syncer``, ``learner`` and ``keys``."""

from __future__ import annotations

import argparse
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

from workbench.cli import options
from workbench.config import RunConfig, to_toml
from workbench.config.changes import change_config
from workbench.config.given_keys import given_keys
from workbench.config.layouts import MESH, get_mesh, has_listed_layouts, with_meshes
from workbench.config.methods import method_keys
from workbench.config.script_trust import admit_command
from workbench.errors import ConfigError
from workbench.utils.paths import scheme_of

if TYPE_CHECKING:
    from workbench.engine.remote.auth import Listening
    from workbench.engine.run import Run

PATIENCE_MAX_S = 1e7
HOSTS_MAX = 4096


def add_syncer(parser: options.Parser) -> None:
    parser.flag("--listen ADDRESS", "tcp://HOST:PORT; port 0: a free one", required=True)
    parser.flag("--keys FOLDER", "folder of keys, made if there is none", Path)
    parser.flag("--standby URL", "follow the run that is mirrored there, and take over when its syncer is lost")
    options.add_config(parser)
    parser.shared("--out", "--mirror", "--lease", "--strict")
    parser.take_command()


def run_syncer(arguments: argparse.Namespace) -> int:
    """Run a syncer for standalone learners, which you start yourself.
    No learner is started here: the command line of each is printed, for this or
    another machine. --keys makes the keys at the first use; without keys the
    syncer listens only on this machine's loopback. Training begins when all
    learners have joined, or after start_limit_s with those that have. Ctrl-C ends
    the run cleanly. `workbench control RUN` can change settings, but cannot inject
    faults into standalone learners.
    A standby takes its settings from the mirrored run, and needs the same keys.
    """
    from workbench.cli.live import see_through
    from workbench.cli.train import print_summary
    from workbench.engine.launch import launch
    from workbench.engine.mirror.supervision import LEASE_S, check_apart, new_mirror
    from workbench.engine.remote.auth import check_listening, make_key_folder, new_listening, server_keys
    from workbench.tape.run_folder import check_free, folder_for, reserved_folder, stem_of
    from workbench.training.devices.process_setup import stay_on_cpu

    stay_on_cpu()
    if arguments.standby is not None:
        return _stand_by(arguments)
    mirror = options.mirror_of(arguments)
    config, note = with_codec(options.config_of(arguments), arguments)
    admit_command(config.script, arguments.trust)
    if arguments.out is not None:
        check_free(arguments.out)
    if mirror:  # `launch` checks it too, but only after keys have been made and announced
        check_apart(arguments.mirror, arguments.out or folder_for(config))
        new_mirror(arguments.mirror, mirror.get("lease_s", LEASE_S))
    new_keys = [] if arguments.keys is None else make_key_folder(arguments.keys, config.learners)
    check_listening(arguments.listen, None if arguments.keys is None else server_keys(arguments.keys))
    for line in (*(lines_of(arguments.keys, new_keys) if new_keys else ()), note):
        print(line, file=sys.stderr)
    listening = new_listening(arguments.listen, arguments.keys, flags_of(arguments))
    with reserved_folder(arguments.out, stem_of(config)) as out:
        run = launch(config, out, detach=True, listening=listening, **mirror)
    code, more = see_through(run, lambda: print_joining(run, listening, config.learners))
    return print_summary(out, code, more, arguments.json, arguments.strict) if more else code


def _stand_by(arguments: argparse.Namespace) -> int:
    from workbench.cli.live import see_through
    from workbench.cli.train import print_summary
    from workbench.engine.resume import standby

    if arguments.command:
        raise ConfigError("-- COMMAND does not go with --standby URL; --trust allows the command of that run")
    for flag in ("preset", "config", "sets", "until", "mirror", *options.FOR_A_SETTING):
        if getattr(arguments, flag) not in (None, []):
            name = "set" if flag == "sets" else flag
            raise ConfigError(f"--{name} does not go with --standby URL, which takes everything from that run")
    listening = listening_of(arguments)
    run = standby(arguments.standby, listening, arguments.out, arguments.lease, arguments.trust, arguments.data)
    mirror = run.status()["mirror"]
    assert mirror is not None
    print(f"standing by for {mirror['url']}", file=sys.stderr, flush=True)
    code, more = see_through(run, lambda: print_joining(run, listening, 0))
    return print_summary(run.path, code, more, arguments.json, arguments.strict) if more else code


def listening_of(arguments: argparse.Namespace) -> Listening:
    """Return where a syncer that continues a run listens. It makes no keys: the learners know only the old ones."""
    from workbench.engine.remote.auth import check_listening, new_listening, server_keys

    check_listening(arguments.listen, None if arguments.keys is None else server_keys(arguments.keys))
    return new_listening(arguments.listen, arguments.keys)


def with_codec(config: RunConfig, arguments: argparse.Namespace) -> tuple[RunConfig, str]:
    """Return the configuration with the codec for its network, and a note if it was not set."""
    from workbench.engine.remote.auth import host_and_port, is_loopback

    if "codec" in given_keys(config) | method_keys(config.method) or options.sources_of(arguments).is_stored:
        return config, f"codec = {config.codec}, as asked for"
    if is_loopback(host_and_port(arguments.listen)[0]):
        return config, f"codec = {config.codec}: {arguments.listen} is reached from this machine only"
    return change_config(config, derived={"codec": "bf16"}), (
        "codec = bf16: across machines a contribution travels as its difference to the base version, in 2 bytes a "
        "parameter; --set codec=f32 sends it whole"
    )


def print_joining(run: Run, listening: Any, learners: int) -> None:
    """Print the address and the command line of each learner, once the syncer listens."""
    from workbench.engine.remote.auth import joining_line

    error = ""
    while run.running:
        try:
            status = run.status()
        except ConfigError:
            address = None
            mirror = None
        else:
            address = status.get("address")
            mirror = status.get("mirror")
        if address:
            url = mirror["url"] if mirror else ""
            how = "start each learner with its line:" if learners else f"learners find it through {url}"
            print(f"the syncer listens at {address}; {how}", file=sys.stderr, flush=True)
            for m in range(learners):
                print(f"  {joining_line(listening, address, m, url)}", file=sys.stderr, flush=True)
            return
        if mirror and mirror["error"] != error:
            error = mirror["error"]
            print(error or "the mirror works again", file=sys.stderr, flush=True)
        time.sleep(0.25 if mirror and mirror.get("standby") else 0.05)


def flags_of(arguments: argparse.Namespace) -> list[str]:
    """Return the flags of this run that its learners need too."""
    words = []
    for flag in ("preset", "method", "model", "config", "seed", "mesh", "data", "tokenizer", "keys"):
        value = getattr(arguments, flag)
        if value is None:
            continue
        if flag == "mesh" and _build_config_without_mesh(arguments).inner.meshes:
            words += ["--set", f"{MESH}={value}"]  # a learner's --mesh would replace its entry of the list
        else:
            words += [f"--{flag}", str(value)]
    for text in arguments.sets:
        words += ["--set", text]
    for budget in arguments.until:
        words += ["--until", budget]
    if arguments.command:
        words += ["--", *arguments.command]
    return words


def add_learner(parser: options.Parser) -> None:
    patience = "give up after this many seconds without a syncer (600); before the first contact, after connect_limit_s"
    orphans = "where to save params and opt_state when giving up without a syncer (runs/orphans)"
    parser.flag("--connect ADDRESS", "tcp://HOST:PORT of the syncer, or the URL of its mirror", required=True)
    parser.flag("--learner M", "number of this learner, from 0", int, required=True)
    parser.flag("--keys FOLDER", "folder with learner-M.key and syncer.public", Path)
    parser.flag("--patience S", patience, float, 600.0)
    parser.flag("--orphans FOLDER", orphans, Path, Path("runs/orphans"))
    parser.flag("--host N/HOSTS", "for a learner on several hosts: this host's number and the total, as in 0/2")
    parser.flag("--coordinator ADDRESS", "with --host: tcp://HOST:PORT on host 0, which the other hosts can reach")
    options.add_config(parser)
    parser.take_command()


def run_learner(arguments: argparse.Namespace) -> int:
    """Start one learner of a run that `workbench syncer` has started.
    `workbench syncer` prints the command line for each learner: copy it. Preset,
    config file, --set and --seed must be the same as there; the syncer checks them.
    The corpus must be the same too, but --data may give another path, and --mesh
    gives this learner its own devices. With Ctrl-C it leaves, and the run
    continues. To bring it back, type the command again. If two learners use one
    number, the later one stays. A learner that connects through a mirror's URL
    follows a standby that takes over.
    """
    from workbench.config import registry
    from workbench.config.custom_code.array_files import hand_over
    from workbench.engine.remote.standalone_learner import JoinSettings, exec_learner
    from workbench.training.tensors.default_fragments import fit_fragments

    config = _build_learner_config(arguments)
    admit_command(config.script, arguments.trust)
    check_learner(arguments, config)
    config = fit_fragments(config)  # as its syncer did
    exec_learner(  # the process turns into the learner, whose exit code is that of this command
        JoinSettings(
            to_toml(config),
            arguments.learner,
            _mirror_in(arguments.connect) or arguments.connect,
            "" if arguments.keys is None else str(arguments.keys.resolve()),
            arguments.patience,
            arguments.json,
            arguments.debug,
            *place_of(arguments, config),
            str(arguments.orphans),
            registry.trusted(),
            hand_over(),
        )
    )


def _build_learner_config(arguments: argparse.Namespace) -> RunConfig:
    """Return a learner's configuration, in which --mesh is the mesh of this learner alone."""
    from workbench.engine.remote.auth import LEARNERS_MAX

    config = _build_config_without_mesh(arguments)
    if arguments.mesh is None:
        return config
    if has_listed_layouts(config) and 0 <= arguments.learner < LEARNERS_MAX:
        return with_meshes(config, {arguments.learner: arguments.mesh})
    return config.set({MESH: arguments.mesh})


def _build_config_without_mesh(arguments: argparse.Namespace) -> RunConfig:
    return options.config_of(argparse.Namespace(**vars(arguments) | {"mesh": None}))


def place_of(arguments: argparse.Namespace, config: RunConfig) -> tuple[int, int, str]:
    """Return this host's number among those of the learner, how many there are, and the address of the first."""
    from workbench.engine.remote.auth import host_and_port
    from workbench.host.cores import check_hosts

    if arguments.host is None and arguments.coordinator is None:
        return 0, 1, ""
    number, _, count = (arguments.host or "").partition("/")
    if not (number.isdecimal() and count.isdecimal() and int(number) < int(count) <= HOSTS_MAX and int(count) > 1):
        raise ConfigError(
            f"--host {arguments.host or '(nothing)'}: allowed: 0/2 and 1/2 for a learner over two hosts, and so on"
        )
    if arguments.coordinator is None:
        raise ConfigError(f"--host {arguments.host} needs the address of host 0: --coordinator tcp://HOST:PORT")
    if not host_and_port(arguments.coordinator)[1]:
        raise ConfigError(f"--coordinator {arguments.coordinator}: port 0 is not an address; choose one that is free")
    _check_reach("--coordinator", arguments.coordinator, arguments.keys)
    check_hosts(get_mesh(config, arguments.learner), int(count))
    return int(number), int(count), arguments.coordinator


def _check_reach(flag: str, address: str, keys: Path | None) -> None:
    from workbench.engine.remote.auth import host_and_port, is_loopback

    if keys is None and not is_loopback(host_and_port(address)[0]):
        raise ConfigError(
            f"{flag} {address} is on another machine, and connections between machines need keys; give "
            "--keys FOLDER with this learner's key and the syncer's public key"
        )


def _mirror_in(address: str) -> str:
    """Return the URL if --connect names a mirror, else an empty text."""
    from workbench.tape.mirror.bucket import SCHEMES, is_mirror, mirror_url

    scheme = scheme_of(address)
    return mirror_url(address) if scheme in SCHEMES or (not scheme and is_mirror(address)) else ""


def check_learner(arguments: argparse.Namespace, config: RunConfig) -> None:
    """Refuse an impossible request before anything is started."""
    from workbench.engine.remote.auth import LEARNERS_MAX, client_keys, host_and_port

    direct = not _mirror_in(arguments.connect)
    if direct and not host_and_port(arguments.connect)[1]:
        raise ConfigError(
            f"--connect {arguments.connect}: port 0 is not an address; give the one that the syncer printed"
        )
    if not 0 <= arguments.learner < LEARNERS_MAX:
        raise ConfigError(
            f"--learner {arguments.learner}: learners = {config.learners} here; allowed: 0 to {config.learners - 1}, "
            "and those that were added (workbench control RUN add)"
        )
    if not 0 <= arguments.patience <= PATIENCE_MAX_S:
        raise ConfigError(f"--patience {arguments.patience}: allowed: seconds from 0 to {PATIENCE_MAX_S:g}")
    if arguments.keys is not None:
        client_keys(arguments.keys, arguments.learner)
    if direct:
        _check_reach("--connect", arguments.connect, arguments.keys)


def add_keys(parser: options.Parser) -> None:
    parser.flag("folder FOLDER", "folder for the keys; it is created with mode 700", Path)
    parser.flag("--learners N", "number of learners that get a key pair (4)", int, 4)


def run_keys(arguments: argparse.Namespace) -> int:
    """Make the keys of a run across machines: one pair for the syncer and one for
    each learner, in a private folder.
    A learner's machine needs learner-M.key and syncer.public in a folder with
    mode 700, and nothing else. The syncer's machine keeps the whole folder.
    Existing pairs stay as they are.
    """
    from workbench.cli import output
    from workbench.engine.remote.auth import make_key_folder

    new_keys = make_key_folder(arguments.folder, arguments.learners)
    output.print_result(
        arguments.json, {"folder": str(arguments.folder), "made": new_keys}, lines_of(arguments.folder, new_keys)
    )
    return 0


def lines_of(folder: Path, new_keys: list[str]) -> list[str]:
    return [
        f"{folder}: made {', '.join(new_keys) or 'nothing: all of them were there'}",
        f"each learner's machine needs two of the files: {folder}/learner-M.key and {folder}/syncer.public",
    ]
