"""Verbs of a run with standalone learners, on any machine: ``syncer``, ``learner``, ``shard`` and ``keys``."""

import argparse
import json
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from workbench.cli import options
from workbench.cli.options import Parser
from workbench.cli.shell import print_to_stderr
from workbench.config import RunConfig, to_toml
from workbench.config.aliases import each_setting, known_key
from workbench.config.keys import COMMAND, parse
from workbench.config.layouts import MESH, get_mesh, has_listed_layouts, with_meshes
from workbench.config.script_trust import admit_command
from workbench.config.typed_settings import TYPED
from workbench.errors import ConfigError
from workbench.utils.keys.command_keys import replace_keys
from workbench.utils.paths import scheme_of

if TYPE_CHECKING:
    from workbench.engine.remote.auth import Listening
    from workbench.engine.run import Run

PATIENCE_MAX_S = 1e7
HOSTS_MAX = 4096


def add_syncer(parser: Parser) -> None:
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
    With --shards N, the command line of each shard is printed too.
    A standby takes its settings from the mirrored run, and needs the same keys.
    """
    from workbench.engine.launch import launch
    from workbench.engine.mirror.supervision import check_apart, new_mirror
    from workbench.engine.remote.auth import make_key_folder, new_listening
    from workbench.supervisor.remedies import LEASE_S
    from workbench.tape.run_folder import check_free, folder_for, reserved_folder, stem_of
    from workbench.training.devices.process_setup import stay_on_cpu

    stay_on_cpu()
    if arguments.standby is not None:
        return _run_standby(arguments)

    mirror = options.read_mirror_flags(arguments)
    config, codec_note = with_codec(options.build_config(arguments), arguments)
    admit_command(config.script, arguments.trust)
    if arguments.out is not None:
        check_free(arguments.out)
    if mirror:  # `launch` checks it too, but only after keys have been made and announced
        check_apart(arguments.mirror, arguments.out or folder_for(config))
        new_mirror(arguments.mirror, mirror.get("lease_s", LEASE_S))

    new_keys = []
    if arguments.keys is not None:
        new_keys = make_key_folder(arguments.keys, config.learners, config.shards)
    _check_listen_flags(arguments)
    if new_keys:
        print_to_stderr("\n".join(describe_keys(arguments.keys, new_keys)))
    print_to_stderr(codec_note)

    listening = new_listening(arguments.listen, arguments.keys, list_learner_flags(arguments))
    with reserved_folder(arguments.out, stem_of(config)) as out:
        run = launch(config, out, detach=True, listening=listening, **mirror)
    return watch_to_end(run, out, arguments, listening, names_learners=True)


def _run_standby(arguments: argparse.Namespace) -> int:
    """Follow the mirrored run of --standby, take it over when its lease runs out, and return the exit code."""
    from workbench.engine.resume import standby

    if arguments.command:
        raise ConfigError("-- COMMAND does not go with --standby URL; --trust allows the command of that run")
    for name in ("preset", "config", "sets", "until", "mirror", *options.FOR_A_SETTING):
        if getattr(arguments, name) not in (None, []):
            flag = "set" if name == "sets" else name
            raise ConfigError(f"--{flag} does not go with --standby URL, which takes everything from that run")

    listening = prepare_listening(arguments)
    run = standby(arguments.standby, listening, arguments.out, arguments.lease, arguments.trust, arguments.data)
    mirror = run.status()["mirror"]
    assert mirror is not None
    print_to_stderr(f"standing by for {mirror['url']}")
    return watch_to_end(run, run.path, arguments, listening)


def watch_to_end(
    run: Run,
    path: Path,
    arguments: argparse.Namespace,
    listening: Listening | None = None,
    names_learners: bool = False,
) -> int:
    """Watch a run of real processes to its end, print its summary, and return the exit code.

    Parameters
    ----------
    run, path
        The run, and its folder as the summary names it.
    arguments
        The verb's flags, of which --json and --strict are read.
    listening, names_learners
        For a run with standalone learners: the arguments of `print_join_commands`, which is called first.
    """
    from workbench.cli.live import watch_until_ended
    from workbench.cli.run_results import print_summary

    if listening is None:
        code, extra_results = watch_until_ended(run)
    else:
        code, extra_results = watch_until_ended(run, first=lambda: print_join_commands(run, listening, names_learners))
    return print_summary(path, code, extra_results, arguments.json, arguments.strict)


def prepare_listening(arguments: argparse.Namespace) -> Listening:
    """Return where a syncer that continues a run listens. It makes no keys: the learners know only the old ones."""
    from workbench.engine.remote.auth import new_listening

    _check_listen_flags(arguments)
    return new_listening(arguments.listen, arguments.keys)


def _check_listen_flags(arguments: argparse.Namespace) -> None:
    """Refuse the address of --listen, or the keys of --keys, if a syncer cannot listen with them."""
    from workbench.engine.remote.auth import check_listening, server_keys

    keys = None
    if arguments.keys is not None:
        keys = server_keys(arguments.keys)
    check_listening(arguments.listen, keys)


def with_codec(config: RunConfig, arguments: argparse.Namespace) -> tuple[RunConfig, str]:
    """Return the config with the codec for the network of --listen, and a note that explains the choice."""
    from workbench.engine.remote.network_codec import choose_codec

    return choose_codec(config, arguments.listen, is_stored=options.read_config_sources(arguments).is_stored)


def print_join_commands(run: Run, listening: Any, names_learners: bool) -> None:
    """Wait until the syncer listens, and print its address and the command that starts each learner and shard.

    Parameters
    ----------
    run
        A new or resumed run, or a standby. While that waits, changes in the health of its mirror are printed.
    listening
        The `Listening` with which the run was started.
    names_learners
        Whether to print the learners' commands. After a takeover they run already, and their flags are unknown.
    """
    mirror_error = ""
    while run.running:
        status: Any = {}
        with suppress(ConfigError):  # the supervisor is starting
            status = run.status()
        mirror = status.get("mirror") or {}

        if (address := status.get("address")) and "num_shards" in status:
            url = mirror.get("url", "")
            if names_learners:
                _print_learner_commands(listening, status, url)
            else:
                print_to_stderr(f"the syncer listens at {address}; learners find it through {url or 'that address'}")
            _print_shard_commands(run, listening, status, url)
            return
        if mirror and mirror["error"] != mirror_error:
            mirror_error = mirror["error"]
            print_to_stderr(mirror_error or "the mirror works again")
        time.sleep(0.25 if mirror.get("standby") else 0.05)


def _print_learner_commands(listening: Listening, status: Any, mirror_url: str) -> None:
    from workbench.engine.remote.auth import joining_line

    address = status["address"]
    print_to_stderr(f"the syncer listens at {address}; start each learner with its line, unless it is running:")
    for learner in status["learners"]:
        if learner["state"] != "removed":
            print_to_stderr(f"  {joining_line(listening, address, learner['learner'], mirror_url)}")


def _print_shard_commands(run: Run, listening: Listening, status: Any, mirror_url: str) -> None:
    from workbench.config import registry
    from workbench.engine.remote.auth import shard_line
    from workbench.engine.run_files import read_config
    from workbench.engine.syncer.remote_shards import join_shard_parts

    if status["num_shards"]:
        print_to_stderr("start each shard with its line, unless it is running:")
    parts = join_shard_parts({"update_codec": read_config(run.path).update_codec, **status["settings"]})
    for shard in range(status["num_shards"]):
        line = shard_line(listening, status["address"], shard, mirror_url, bool(registry.list_custom_names(parts)))
        print_to_stderr(f"  {line}")


def list_learner_flags(arguments: argparse.Namespace) -> list[str]:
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
        words += ["--set", _replace_keys_of_set(text)]
    for budget in arguments.until:
        words += ["--until", budget]
    if arguments.command:
        words += ["--", *replace_keys(arguments.command)]
    return words


def _replace_keys_of_set(text: str) -> str:
    """Return the text of a --set with placeholders for the keys of a command in it."""
    for setting in list(each_setting([text], TYPED)):
        name, _, value = setting.partition("=")
        if known_key(name.strip(), TYPED) == COMMAND:
            text = text.replace(setting, f"{name}={json.dumps(parse(COMMAND, value))}")
    return text


def add_learner(parser: Parser) -> None:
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
    from workbench.engine.remote.join_settings import JoinSettings, exec_learner
    from workbench.training.tensors.default_fragments import fit_fragments

    config = _build_learner_config(arguments)
    admit_command(config.script, arguments.trust)
    check_learner(arguments, config)
    config = fit_fragments(config)  # as its syncer did
    host, hosts, coordinator = read_host_flags(arguments, config)
    exec_learner(  # the process turns into the learner, whose exit code is that of this command
        JoinSettings(
            config=to_toml(config),
            learner=arguments.learner,
            address=_find_mirror_url(arguments.connect) or arguments.connect,
            keys="" if arguments.keys is None else str(arguments.keys.resolve()),
            patience_s=arguments.patience,
            as_json=arguments.json,
            debug=arguments.debug,
            host=host,
            hosts=hosts,
            coordinator=coordinator,
            orphans=str(arguments.orphans),
            sources=registry.trusted(),
            array_folder=hand_over(),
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
    return options.build_config(argparse.Namespace(**vars(arguments) | {"mesh": None}))


def read_host_flags(arguments: argparse.Namespace, config: RunConfig) -> tuple[int, int, str]:
    """Return this host's number among those of the learner, how many there are, and the address of the first.

    Without --host and --coordinator the learner has one host, and the address is empty.
    """
    from workbench.engine.remote.auth import host_and_port
    from workbench.host.cores import check_hosts

    text = arguments.host
    coordinator = arguments.coordinator
    if text is None and coordinator is None:
        return 0, 1, ""

    host, _, hosts = (text or "").partition("/")
    is_valid = host.isdecimal() and hosts.isdecimal() and max(int(host), 1) < int(hosts) <= HOSTS_MAX
    if not is_valid:
        raise ConfigError(f"--host {text or '(nothing)'}: allowed: 0/2 and 1/2 for a learner over two hosts, and so on")
    if coordinator is None:
        raise ConfigError(f"--host {text} needs the address of host 0: --coordinator tcp://HOST:PORT")
    _, port = host_and_port(coordinator)
    if port == 0:
        raise ConfigError(f"--coordinator {coordinator}: port 0 is not an address; choose one that is free")
    _require_keys_if_remote("--coordinator", coordinator, arguments.keys)
    check_hosts(get_mesh(config, arguments.learner), int(hosts))
    return int(host), int(hosts), coordinator


def _require_keys_if_remote(flag: str, address: str, keys: Path | None) -> None:
    """Refuse an ``address`` on another machine if there are no keys. ``flag`` names its option in the message."""
    from workbench.engine.remote.auth import host_and_port, is_loopback

    host, _ = host_and_port(address)
    if keys is None and not is_loopback(host):
        raise ConfigError(
            f"{flag} {address} is on another machine, and connections between machines need keys; give "
            "--keys FOLDER with this process's key and the syncer's public key"
        )


def _find_mirror_url(address: str) -> str | None:
    """Return the URL of the mirror that --connect names, or None if it names a syncer."""
    from workbench.tape.mirror.bucket import SCHEMES, is_mirror, mirror_url

    scheme = scheme_of(address)
    if scheme in SCHEMES or (not scheme and is_mirror(address)):
        return mirror_url(address)
    return None


def check_learner(arguments: argparse.Namespace, config: RunConfig) -> None:
    """Refuse impossible values of --connect, --learner, --patience and --keys before anything is started."""
    from workbench.engine.remote.auth import LEARNERS_MAX, client_keys

    if not 0 <= arguments.learner < LEARNERS_MAX:
        raise ConfigError(
            f"--learner {arguments.learner}: learners = {config.learners} here; allowed: 0 to {config.learners - 1}, "
            "and those that were added (workbench control RUN add)"
        )
    _check_connection(arguments)
    if arguments.keys is not None:
        client_keys(arguments.keys, arguments.learner)  # raises if they are missing or damaged


def _check_connection(arguments: argparse.Namespace) -> None:
    """Refuse impossible values of --connect and --patience, and a connection to another machine without --keys."""
    from workbench.engine.remote.auth import host_and_port

    address = arguments.connect
    if not 0 <= arguments.patience <= PATIENCE_MAX_S:
        raise ConfigError(f"--patience {arguments.patience}: allowed: seconds from 0 to {PATIENCE_MAX_S:g}")
    if _find_mirror_url(address) is None:
        _, port = host_and_port(address)
        if port == 0:
            raise ConfigError(f"--connect {address}: port 0 is not an address; give the one that the syncer printed")
        _require_keys_if_remote("--connect", address, arguments.keys)


def add_shard(parser: Parser) -> None:
    parser.flag("--connect ADDRESS", "tcp://HOST:PORT of the syncer, or the URL of its mirror", required=True)
    parser.flag("--shard K", "number of this shard, from 0", int, required=True)
    parser.flag("--keys FOLDER", "folder with shard-K.key and syncer.public", Path)
    parser.flag("--listen ADDRESS", "tcp://HOST:PORT for the learners (a free port on the route to the syncer)")
    parser.flag("--out FOLDER", "where its fragments lie until the run ends (a folder in TMPDIR or /var/tmp)", Path)
    parser.flag("--patience S", "give up after this many seconds without a syncer (600)", float, 600.0)
    parser.flag("--trust", "execute the custom merge rules, optimisers and codecs that the syncer sends")


def run_shard(arguments: argparse.Namespace) -> int:
    """Start one shard of a run that `workbench syncer --shards N` has started.
    A shard holds every Nth fragment and merges it. Learners send their outer
    gradients to it and get their updates from it, so each shard adds a link to
    the syncer's. It needs no settings and no corpus. While it is away, learners
    train on and merges wait. To bring it back, type the command again on the same
    machine: only its folder has the last merges of its fragments.
    """
    from workbench.cli.output import print_result
    from workbench.config.keys import SETTINGS
    from workbench.engine.remote.handshake import NoAnswer
    from workbench.engine.shard.standalone import ShardRequest, StandaloneShard
    from workbench.supervisor.machine import LOST
    from workbench.training.devices.process_setup import stay_on_cpu

    stay_on_cpu()
    _check_connection(arguments)
    if not 0 <= arguments.shard < SETTINGS["shards"].high:
        raise ConfigError(f"--shard {arguments.shard}: allowed: 0 to one less than the syncer's --shards")
    request = ShardRequest(
        shard=arguments.shard,
        address=_find_mirror_url(arguments.connect) or arguments.connect,
        listen=arguments.listen or "",
        keys=arguments.keys,
        folder=None if arguments.out is None else arguments.out.resolve(),
        patience_s=arguments.patience,
        trusts=arguments.trust,
    )
    shard = StandaloneShard(request)
    code = 0
    try:
        line = f"the run is over ({shard.run()})"
    except NoAnswer as error:
        code = LOST
        line = str(error)
    finally:
        if (folder := shard.server.folder) is not None and folder.exists():
            print_to_stderr(f"{shard.server.label}: its fragments stay in {folder}")
    result = {"shard": arguments.shard, "code": code, "line": line}
    print_result(arguments.json, result, [f"{shard.server.label}: {line}"])
    return code


def add_keys(parser: Parser) -> None:
    parser.flag("folder FOLDER", "folder for the keys; it is created with mode 700", Path)
    parser.flag("--learners N", "number of learners that get a key pair (4)", int, 4)
    parser.flag("--shards N", "number of shards that get one (0)", int, 0)


def run_keys(arguments: argparse.Namespace) -> int:
    """Make the keys of a run across machines: one pair for the syncer and one for
    each learner and shard, in a private folder.
    A learner's machine needs learner-M.key and syncer.public in a folder with
    mode 700, and nothing else. The syncer's machine keeps the whole folder.
    Existing pairs stay as they are.
    """
    from workbench.cli.output import print_result
    from workbench.engine.remote.auth import make_key_folder

    folder = arguments.folder
    new_keys = make_key_folder(folder, arguments.learners, arguments.shards)
    print_result(arguments.json, {"folder": folder, "made": new_keys}, describe_keys(folder, new_keys))
    return 0


def describe_keys(folder: Path, new_keys: list[str]) -> list[str]:
    """Return lines that name the new key pairs, and the files that a learner's machine needs."""
    lines = [
        f"{folder}: made {', '.join(new_keys) or 'nothing: all of them were there'}",
        f"each learner's machine needs two of the files: {folder}/learner-M.key and {folder}/syncer.public",
    ]
    if any(name.startswith("shard-") for name in new_keys):
        lines.append(f"each shard's machine needs {folder}/shard-K.key and {folder}/syncer.public")
    return lines
