"""A learner in the foreground: what it says, when it gives up, and with which code it ends."""

import signal
from types import SimpleNamespace
from typing import Any

import pytest

from tests.messages import assert_mentions
from workbench.engine.remote.foreground_loop import AWAY_FOR_S, LOG_EVERY_S, ForegroundLoop
from workbench.engine.remote.handshake import NamedTimeout


class Driver:
    """Takes part for as long as the script says."""

    def __init__(self, *turns: Any) -> None:
        state = SimpleNamespace(learner=1, welcomed=False, incarnation=0, n=7)
        self.machine = SimpleNamespace(state=state)
        self.wire = SimpleNamespace(refusal="", wake=lambda: None, close=lambda linger_ms: self.given.append("closed"))
        self.left = ""
        self.given: list[Any] = []
        self.turns = list(turns)

    def begin(self) -> None:
        self.given.append("began")

    def turn(self) -> None:
        if self.turns:
            self.turns.pop(0)(self)

    def halt(self) -> None:
        pass

    def on_signal(self, number: int) -> None:
        self.given.append(number)
        self.left = "interrupted"


def welcome(driver: Driver) -> None:
    driver.machine.state.welcomed = True
    driver.machine.state.incarnation += 1


def end(reason: str) -> Any:
    return lambda driver: setattr(driver, "left", reason)


def staying(driver: Driver, patience_s: float = 30.0) -> ForegroundLoop:
    return ForegroundLoop(driver, "tcp://far:5", NamedTimeout("connect_limit_s", 10.0), patience_s)  # type: ignore[arg-type]


@pytest.fixture(autouse=True)
def _signals() -> Any:
    """Handlers as they were."""
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGUSR1)}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


@pytest.mark.parametrize(
    ("reason", "code", "parts"),
    [
        ("rounds", 0, ["over (rounds)", "local step 7"]),
        ("stopped", 0, ["over (stopped)", "local step 7"]),
        ("superseded", 3, ["another process", "L1"]),
    ],
)
def test_exit_code_follows_the_end_reason(
    reason: str, code: int, parts: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    driver = Driver(welcome, end(reason))
    exit_code, line = staying(driver).run()
    assert exit_code == code
    assert_mentions(line, *parts)
    assert driver.given == ["began", "closed"]
    assert_mentions(capsys.readouterr().err, "incarnation 1", "local step 7")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGUSR1])
def test_a_signal_lets_it_leave_in_order(number: signal.Signals) -> None:
    driver = Driver(welcome, lambda _: signal.raise_signal(number))
    code, line = staying(driver).run()
    assert code == 128 + number
    assert_mentions(line, "left", "local step 7")
    assert number in driver.given


def test_a_repeated_notice_does_not_end_it_at_once() -> None:
    def notify_twice(driver: Driver) -> None:
        signal.raise_signal(signal.SIGUSR1)
        signal.raise_signal(signal.SIGTERM)

    assert staying(Driver(welcome, notify_twice)).run()[0] == 128 + signal.SIGUSR1


def test_a_signal_without_a_syncer_leaves_an_orphan_that_promises_no_run() -> None:
    def lose_syncer(driver: Driver) -> None:
        driver.machine.state.welcomed = False
        signal.raise_signal(signal.SIGTERM)

    loop = staying(Driver(welcome, lose_syncer))
    code, line = loop.run()
    assert (code, loop.orphaned) == (128 + signal.SIGTERM, True) and "goes on" not in line


def test_before_any_welcome_it_gives_up_at_the_connect_limit() -> None:
    driver = Driver()
    loop = staying(driver)
    driver.wire.refusal = "the fragments have other sizes here"
    assert loop._poll_syncer(loop.since + 9.9) == ""
    line = loop._poll_syncer(loop.since + 10.0)
    assert_mentions(line, "connect_limit_s = 10 ", "other sizes")


def test_without_its_syncer_it_trains_on_for_as_long_as_its_patience(capsys: pytest.CaptureFixture[str]) -> None:
    driver = Driver()
    loop = staying(driver)
    welcome(driver)
    assert loop._poll_syncer(100.0) == ""
    driver.machine.state.welcomed = False
    assert loop._poll_syncer(101.0) == "" and loop._poll_syncer(101.0 + AWAY_FOR_S / 2) == ""
    assert "no syncer" not in capsys.readouterr().err, "a syncer that is back at once is not worth a line"
    assert loop._poll_syncer(101.0 + AWAY_FOR_S) == ""
    assert_mentions(capsys.readouterr().err, "no syncer at tcp://far:5 for 2 s", "local step 7")
    assert loop._poll_syncer(101.0 + AWAY_FOR_S + LOG_EVERY_S / 2) == ""
    assert capsys.readouterr().err == "", "one line in a while"
    assert "the limit is --patience 30" in loop._poll_syncer(131.0)


def test_a_syncer_that_is_back_starts_the_patience_anew(capsys: pytest.CaptureFixture[str]) -> None:
    driver = Driver()
    loop = staying(driver)
    welcome(driver)
    loop._poll_syncer(100.0)
    driver.machine.state.welcomed = False
    assert loop._poll_syncer(101.0) == "" and loop._poll_syncer(120.0) == ""
    welcome(driver)
    assert loop._poll_syncer(121.0) == ""
    assert "takes part again: incarnation 2" in capsys.readouterr().err
    driver.machine.state.welcomed = False
    assert loop._poll_syncer(122.0) == "" and loop._poll_syncer(151.9) == "" and loop._poll_syncer(152.0) != ""


def test_an_error_of_the_training_thread_closes_the_wire() -> None:
    def fail(_: Driver) -> None:
        raise ValueError("a step went wrong")

    driver = Driver(fail)
    with pytest.raises(ValueError, match="went wrong"):
        staying(driver).run()
    assert driver.given[-1] == "closed"
