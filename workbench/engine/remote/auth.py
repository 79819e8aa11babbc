"""Access over tcp: CURVE keys, one pair for each process, and the list of admitted clients.

CURVE alone admits every client that knows the syncer's public key, and public keys are public. So the syncer runs a ZAP
handler (RFC 27) that checks each handshake against an allowlist. Keys are in files of mode 0600, and in no
configuration, log or tape.

A run's keys are in one private folder: ``syncer.key`` and ``learner-M.key`` hold pairs, ``syncer.public`` and
``learner-M.public`` their public parts. A syncer needs ``syncer.key`` and accepts every ``learner-M.public`` there. A
learner's machine needs only ``learner-M.key`` and ``syncer.public``. The same holds for ``shard-K``. A shard and its
learners get each other's public keys from the syncer.
"""

import ipaddress
import os
import re
import secrets
import shlex
import socket
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import zmq
from zmq.utils import z85

from workbench.config.keys import SETTINGS
from workbench.engine.run_files import stored
from workbench.errors import ConfigError
from workbench.protocol.messages import BULK, CONTROL
from workbench.protocol.records import label_of_shard
from workbench.utils.files import private, write_private

ZAP_ADDRESS = "inproc://zeromq.zap.01"
ZAP_DOMAIN = b"workbench"
KEY_CHARACTERS = 40
KEYS = "keys"
"""Subfolder of a run with the keys for its learners on a Ray cluster."""
SYNCER_NAME = "syncer"
LEARNERS_MAX = 4096
KEY_BYTES_MAX = 256
_PUBLIC_NAME = re.compile(r"(learner|shard)-(\d+)\.public")
LISTENING_FILE = "listening.json"
EVERYWHERE = ("0.0.0.0", "*", "[::]")


class KeyPair(NamedTuple):
    """A CURVE key pair, both in Z85 (40 characters)."""

    public: bytes
    secret: bytes

    def __repr__(self) -> str:
        return f"KeyPair(public={self.public!r}, secret=…)"


class ServerKeys(NamedTuple):
    """The syncer's own pair and the public keys of all that may connect, among which those of its ``shards``."""

    own: KeyPair
    clients: frozenset[bytes]
    shards: Mapping[int, bytes] = {}


class ClientKeys(NamedTuple):
    """A learner's own pair and the syncer's public key."""

    own: KeyPair
    server: bytes


def make_keys() -> KeyPair:
    return KeyPair(*zmq.curve_keypair())


def write_keys(path: Path, keys: KeyPair) -> None:
    """Write a pair, mode 0600 from the first byte on; an existing file is not overwritten (`FileExistsError`)."""
    with open(path, "xb", opener=private) as file:
        file.write(b"%s\n%s\n" % keys)


def _read(path: Path) -> tuple[int, list[bytes]]:
    """Return the mode of a file of keys, and its lines."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK)
        with os.fdopen(fd, "rb") as file:
            return os.fstat(fd).st_mode, file.read(KEY_BYTES_MAX).split()
    except OSError as error:
        raise ConfigError(
            f"the key {path} cannot be read: {error.strerror}; make it with `workbench keys`, or copy it from where "
            "the keys were made"
        ) from error


def read_keys(path: Path) -> KeyPair:
    """Read a file of `write_keys`; `ConfigError` if others may read it, or it holds no key pair."""
    mode, lines = _read(path)
    if mode & 0o077:
        raise ConfigError(f"others may read {path} (mode {mode & 0o777:o}); keys need 600: chmod 600 {path}")
    if len(lines) != 2:
        raise ConfigError(f"{path} holds {len(lines)} lines; expected the public and the secret key of a pair")
    keys = KeyPair(checked_key(lines[0], str(path)), checked_key(lines[1], str(path)))
    if zmq.curve_public(keys.secret) != keys.public:
        raise ConfigError(f"the two keys in {path} are not a pair; make another with make_keys and write_keys")
    return keys


def checked_key(key: bytes, where: str) -> bytes:
    """Return the key if it is valid (40 characters of Z85); the `ConfigError` does not show it."""
    try:
        if len(key) == KEY_CHARACTERS and len(z85.decode(key)) == 32:
            return key
    except KeyError, ValueError:
        pass
    raise ConfigError(f"{where}: {len(key)} characters that are not a key; expected {KEY_CHARACTERS} of Z85")


def host_and_port(address: str) -> tuple[str, int]:
    """Return host and port of ``tcp://HOST:PORT``; `ConfigError` if it has another form."""
    host, _, port = address.removeprefix("tcp://").rpartition(":")
    # Not 65535: the bulk channel takes the next port.
    if not address.startswith("tcp://") or not host or not port.isdecimal() or int(port) > 65534:
        raise ConfigError(f"address {address!r}; expected tcp://HOST:PORT with a port of at most 65534")
    if ":" in host.removeprefix("[").removesuffix("]") and not (host[0] == "[" and host[-1] == "]"):
        raise ConfigError(f"address {address!r}; an IPv6 address stands in brackets: tcp://[::1]:5601")
    return host, int(port)


def is_loopback(host: str) -> bool:
    """Return whether only this machine reaches ``host``; names except ``localhost`` count as reachable from outside."""
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return False


def check_bind(address: str, keys: ServerKeys | None) -> None:
    """Refuse to listen beyond this machine without keys (`ConfigError`)."""
    host, port = host_and_port(address)
    if keys is None and not is_loopback(host):
        raise ConfigError(
            f"listening on {address} without keys would let in anybody; give keys, or listen on tcp://127.0.0.1:{port}"
        )


def secure_server(socket: zmq.Socket[Any], keys: ServerKeys) -> None:
    """Make a socket a CURVE server that asks the `CurveAuthenticator` for each client."""
    socket.curve_publickey, socket.curve_secretkey = keys.own
    socket.curve_server = True
    socket.zap_domain = ZAP_DOMAIN


def secure_client(socket: zmq.Socket[Any], keys: ClientKeys) -> None:
    socket.curve_publickey, socket.curve_secretkey = keys.own
    socket.curve_serverkey = keys.server


class CurveAuthenticator:
    """ZAP handler for the sockets of a context, with an allowlist of public keys.

    It must exist before the first socket is bound: without it every client is admitted. Call `answer` when ``socket``
    is readable. ``refused`` counts handshakes turned away, the last of them from ``last_address``.
    """

    def __init__(self, context: zmq.Context[Any], clients: Iterable[bytes]) -> None:
        self._allowed = {z85.decode(checked_key(key, "client key")) for key in clients}
        self.socket = context.socket(zmq.ROUTER)
        self.socket.linger = 0
        self.socket.bind(ZAP_ADDRESS)
        self.refused = 0
        self.last_address = ""

    def allow(self, key: bytes) -> None:
        self._allowed.add(z85.decode(checked_key(key, "client key")))

    def revoke(self, key: bytes) -> None:
        """Refuse a key's further handshakes."""
        self._allowed.discard(z85.decode(key))

    def answer(self) -> None:
        """Answer the waiting handshakes. The frames of an admitted client have its public key as ``User-Id``."""
        while True:
            try:
                parts = self.socket.recv_multipart(zmq.NOBLOCK)
            except zmq.Again:
                return
            route = parts[:2]
            version, request, domain, address, _, mechanism, *credentials = parts[2:]
            good = (version, domain, mechanism) == (b"1.0", ZAP_DOMAIN, b"CURVE") and {*credentials} & self._allowed
            if not good:
                self.refused += 1
                self.last_address = address.decode("utf-8", "replace")[:100]
            status = (b"200", b"OK") if good else (b"400", b"key not on the list")
            user_id = z85.encode(credentials[0]) if good else b""
            self.socket.send_multipart([*route, b"1.0", request, *status, user_id, b""])


def learner_name(learner: int) -> str:
    return f"learner-{learner}"


def make_key_folder(folder: Path, learners: int, shards: int = 0) -> list[str]:
    """Make missing files: the folder (0700), and a pair (0600) for the syncer, for each learner and for each shard.

    Returns the names of the pairs that were made; others stay as they are. `ConfigError` if other users may enter the
    folder, or a file in it is not a key.
    """
    if not 1 <= learners <= LEARNERS_MAX:
        raise ConfigError(f"learners = {learners}: keys are made for 1 to {LEARNERS_MAX} learners")
    if not 0 <= shards <= SETTINGS["shards"].high:
        raise ConfigError(f"shards = {shards}: keys are made for 0 to {SETTINGS['shards'].high:.0f} shards")
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    _check_private(folder)
    new_keys = []
    for name in (SYNCER_NAME, *map(learner_name, range(learners)), *map(label_of_shard, range(shards))):
        pair_path = folder / f"{name}.key"
        public_path = folder / f"{name}.public"
        if not pair_path.exists():
            write_keys(pair_path, make_keys())
            public_path.unlink(missing_ok=True)  # it belongs to a pair that was deleted
            new_keys.append(name)
        if not public_path.exists():
            write_private(public_path, read_keys(pair_path).public + b"\n")
    return new_keys


def server_keys(folder: Path) -> ServerKeys:
    """Return the syncer's own pair, and the public keys of all learners and shards in the folder."""
    _check_private(folder)
    matches = filter(None, map(_PUBLIC_NAME.fullmatch, sorted(os.listdir(folder))))
    keys = {(match[1], int(match[2])): _public(folder / match[0]) for match in matches}
    if not keys:
        raise ConfigError(f"{folder} holds no public key of a learner; make keys: workbench keys {folder} --learners N")
    shards = {number: key for (role, number), key in keys.items() if role == "shard"}
    return ServerKeys(read_keys(folder / f"{SYNCER_NAME}.key"), frozenset(keys.values()), shards)


def client_keys(folder: Path, learner: int) -> ClientKeys:
    """Return a learner's own pair and the syncer's public key."""
    return _read_client_keys(folder, learner_name(learner))


def shard_keys(folder: Path, shard: int) -> ClientKeys:
    """Return a shard's own pair and the syncer's public key."""
    return _read_client_keys(folder, label_of_shard(shard))


def _read_client_keys(folder: Path, name: str) -> ClientKeys:
    _check_private(folder)
    return ClientKeys(read_keys(folder / f"{name}.key"), _public(folder / f"{SYNCER_NAME}.public"))


def _check_private(folder: Path) -> None:
    try:
        info = folder.stat()
    except OSError as error:
        raise ConfigError(
            f"no keys in {folder}: {error.strerror}; make them: workbench keys {folder} --learners N"
        ) from error
    if not folder.is_dir():
        raise ConfigError(
            f"{folder} is not a folder; expected a folder of keys, as made by: workbench keys FOLDER --learners N"
        )
    if info.st_mode & 0o077 or info.st_uid != os.getuid():
        raise ConfigError(
            f"others may enter {folder} (mode {info.st_mode & 0o777:o}); keys need a folder of your own with mode "
            f"700: chmod 700 {folder}"
        )


def _public(path: Path) -> bytes:
    return checked_key(b" ".join(_read(path)[1]), str(path))


class Listening(msgspec.Struct, frozen=True):
    """Settings for learners that come over tcp: standalone ones, or those on a cluster.

    ``address`` is ``tcp://HOST:PORT``; port 0 takes a free pair of ports, the same after a restart. ``keys`` is a
    folder, empty for none. ``instance`` is random, so that no learner of an earlier run with the same settings can
    join. ``flags`` are further flags of the command that starts a learner. ``on = "ray"``: learners live on a Ray
    cluster, and if ``elastic``, nodes that join it become learners.
    """

    address: str
    keys: str = ""
    instance: str = ""
    flags: tuple[str, ...] = ()
    on: str = ""
    elastic: bool = False


def new_listening(
    address: str, keys: Path | None = None, flags: Sequence[str] = (), on: str = "", elastic: bool = False
) -> Listening:
    where = str(keys.resolve()) if keys is not None else ""
    return Listening(address, where, secrets.token_hex(4), tuple(flags), on, elastic)


def joining_line(listening: Listening, address: str, learner: int, mirror: str = "") -> str:
    """Return the command that starts a learner on any machine; through a ``mirror`` it also finds a standby."""
    connect = mirror or reachable(address)
    words = ["workbench", "learner", "--connect", connect, "--learner", str(learner), *listening.flags]
    return shlex.join(words)


def shard_line(listening: Listening, address: str, shard: int, mirror: str = "", trusts: bool = False) -> str:
    """Return the command that starts a shard on any machine."""
    words = ["workbench", "shard", "--connect", mirror or reachable(address), "--shard", str(shard)]
    if listening.keys:
        words += ["--keys", listening.keys]
    return shlex.join([*words, "--trust"] if trusts else words)


def reachable(address: str) -> str:
    """Return the address as others can use it: with this machine's name if the syncer listens on all interfaces."""
    host, port = host_and_port(address)
    return f"tcp://{socket.gethostname()}:{port}" if host in EVERYWHERE else address


def check_listening(address: str, keys: ServerKeys | None) -> None:
    """Refuse an address that is not available, or that is beyond this machine without keys (`ConfigError`)."""
    from workbench.engine.transport.sockets import bind_pair, make_context, make_socket

    check_bind(address, keys)
    context = make_context()
    sockets = [make_socket(context, zmq.ROUTER, channel) for channel in (CONTROL, BULK)]
    try:
        bind_pair(sockets, address)
    finally:
        context.destroy(0)


def read_listening(run: Path) -> Listening | None:
    """Return the settings in a run folder, None if its learners run on this machine."""
    return stored(run / LISTENING_FILE, Listening)
