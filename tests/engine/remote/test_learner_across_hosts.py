"""A learner over two hosts: they agree, train as one, and go down together."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from tests.engine.multihost_helpers import ByHand
from tests.engine.real_runs import GUARD_S, tiny, until
from tests.messages import assert_mentions
from workbench.config import ConfigError
from workbench.engine.remote.auth import client_keys, make_key_folder
from workbench.engine.remote.handshake import NamedTimeout, NoAnswer
from workbench.engine.remote.jax_service import open_relay_port
from workbench.engine.remote.multihost import FollowerHost, LeaderHost, host_claims

SOON = NamedTimeout("connect_limit_s", 0.3)
LATER = NamedTimeout("connect_limit_s", 60.0)
CUSTOM_PARTS = """
import jax
import numpy as np


def linear():
    def init(key):
        return {"kernel": jax.random.normal(key, (4, 2))}

    def loss(params, batch):
        return ((batch @ params["kernel"]) ** 2).mean()

    return init, loss


def points(seed, learner, n):
    return np.random.default_rng([seed, learner + 1, n]).standard_normal((8, 4), np.float32)
"""


def test_hosts_agree_on_settings_and_versions_before_anything_starts(port: int, tmp_path: Path) -> None:
    make_key_folder(tmp_path / "keys", 1)
    keys = client_keys(tmp_path / "keys", 0)
    address = f"tcp://127.0.0.1:{port}"
    claims = host_claims(tiny(), 0, 3)

    def agreed(number: int, **other: str) -> None:
        with closing(FollowerHost(0, number, 3, address, keys)) as host:
            host.agree({**claims, **other}, LATER)

    first = LeaderHost(3, address, keys, claims)
    with ThreadPoolExecutor() as others:
        gathered = others.submit(first.gather, LATER)
        agreement = others.submit(agreed, 1)
        for key, name, value in (("inner.rate", "inner.learning_rate", "0.5"), ("jaxlib", "jaxlib", "0.1")):
            with pytest.raises(
                ConfigError, match=f"{name} = {value} at host 2, {claims[key]} at host 0; type the same"
            ):
                agreed(2, **{key: value})
        agreed(2)
        agreement.result()
        gathered.result()
    first.close(0, "")


def test_a_host_without_the_others_says_who_is_missing(port: int) -> None:
    address = f"tcp://127.0.0.1:{port}"
    message = f"no host 0 answers at {address} within connect_limit_s = 0.3; start"
    with closing(FollowerHost(0, 1, 2, address, None)) as host, pytest.raises(NoAnswer, match=message):
        host.agree({}, SOON)
    first = LeaderHost(3, address, None, {"--learner": "0"})
    message = f"hosts 1, 2 of 3 did not come to {address} within connect_limit_s = 0.3; start the learner there with"
    with pytest.raises(NoAnswer, match=f"{message} --host 1/3"):
        first.gather(SOON)
    with pytest.raises(ConfigError, match="already in use"):
        LeaderHost(3, address, None, {})
    first.close(3, "")


def test_the_others_end_with_the_first_host(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("workbench.engine.remote.multihost.signal.signal", lambda number, handler: None)
    address = f"tcp://127.0.0.1:{port}"
    first = LeaderHost(2, address, None, {})
    with ThreadPoolExecutor() as others, closing(FollowerHost(0, 1, 2, address, None)) as host:
        gathered = others.submit(first.gather, LATER)
        host.agree({}, LATER)
        gathered.result()
        others.submit(first.destroy)  # as a process that is killed
        code, line = host.run(tiny())
        assert code == 3
        assert_mentions(line, "host 0 ", "gone", "start")


def test_the_way_to_the_service_of_jax_stays_open_without_it() -> None:
    with socket.create_server(("127.0.0.1", 0)) as service:
        way = socket.create_connection(("127.0.0.1", open_relay_port(*service.getsockname())), timeout=GUARD_S)
        with way, service.accept()[0] as there:
            way.sendall(b"here")
            there.sendall(there.recv(4))
            assert way.recv(4) == b"here"
            there.close()
            way.settimeout(0.2)
            with pytest.raises(TimeoutError):
                way.recv(1)


@pytest.mark.usefixtures("real_processes")
def test_a_learner_is_lost_with_one_of_its_hosts_and_the_others_train_on(port: int, tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text(CUSTOM_PARTS)  # a custom model is traced only after the hosts have met
    parts = ["model=own.py:linear", "data=own.py:points"]
    hand = ByHand(tmp_path, lead=12, fragments=1, parts=parts, codec="bf16", **{"inner.mesh": "data=2"})
    over = ("--coordinator", f"tcp://127.0.0.1:{port}", "--host")
    try:
        hand.learner(1, "alone")
        first = hand.learner(0, "first", *over, "0/2")
        second = hand.learner(0, "second", *over, "1/2")
        hand.stepping(0, 1)
        hand.run.checkpoint()  # takes the opt_state from both hosts
        name = socket.gethostname()
        assert hand.state(0)["where"] == f"{name}+{name}, pid {first.process.pid}"
        second.kill()
        assert first.ended() == 3
        assert f"host 1 ({name}) is gone" in first.last
        until(lambda: hand.state(0)["state"] == "lost", "the learner is lost")
        hand.merged(3)
    finally:
        hand.close()
    assert hand.replay("--trust")["bit_exact"]
