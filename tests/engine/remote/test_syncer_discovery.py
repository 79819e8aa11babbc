"""Finding a syncer: how long, what is said meanwhile, and what is no matter of waiting."""

from copy import replace
from pathlib import Path

import pytest

from tests.engine.real_runs import tiny
from tests.messages import assert_mentions
from workbench.config import ConfigError
from workbench.config.stored_keys import stored_key
from workbench.datasets import open_text
from workbench.engine.remote import handshake
from workbench.engine.remote.handshake import (
    ANSWER_LEAST_S,
    DATA,
    HANDSHAKES_MAX,
    NO_HANDSHAKE,
    NOBODY,
    WEIGHTS,
    HandshakeReply,
    NamedTimeout,
    NoAnswer,
    SyncerHandshake,
    claims_of,
    claims_of_header,
    data_claim,
    first_difference,
    first_limit,
    weights_claim,
)
from workbench.engine.transport.frames import RunInfo, RunInfoRequest
from workbench.errors import NewerRelease
from workbench.protocol.rules import NEWEST
from workbench.training.program import TrainingProgram, run_header

ADDRESS = "tcp://127.0.0.1:9"
FACTS = RunInfo("run", 3, 0, {"numpy": "1", "jaxlib": "2"}, "far, pid 7", rules=NEWEST)


class Script:
    """Answers one by one, the last again and again."""

    def __init__(self, *answers: HandshakeReply) -> None:
        self.answers = list(answers)
        self.questions: list[RunInfoRequest] = []

    def __call__(self, address: str, keys: object, question: RunInfoRequest, timeout_s: float) -> HandshakeReply:
        assert address == ADDRESS and timeout_s < 3.0, "the first line comes within 3 s"
        self.questions.append(question)
        return self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]


@pytest.fixture
def script(monkeypatch: pytest.MonkeyPatch) -> Script:
    made = Script(HandshakeReply(trouble=NOBODY))
    monkeypatch.setattr(handshake, "ask", made)
    monkeypatch.setattr(handshake, "BACKOFF_FIRST_S", 0.01)
    return made


def test_learner_retries_until_a_syncer_answers_and_reports_the_wait(
    script: Script, capsys: pytest.CaptureFixture[str]
) -> None:
    script.answers = [HandshakeReply(trouble=NOBODY), HandshakeReply(trouble=NOBODY), HandshakeReply(FACTS, 5)]
    handshake = SyncerHandshake(ADDRESS, None, 1, NamedTimeout("connect_limit_s", 60.0))
    handshake.agree({"seed": "0"})
    assert (handshake.facts, handshake.origin_ns, len(script.questions)) == (FACTS, 5, 3)
    assert script.questions[0] == RunInfoRequest(1, {"seed": "0"})
    (line,) = capsys.readouterr().err.splitlines()
    assert_mentions(line, "L1 waits", f"{ADDRESS}, 0 s", "nothing answers")


def test_a_learner_does_not_join_a_syncer_with_earlier_rules(script: Script) -> None:
    script.answers = [HandshakeReply(replace(FACTS, rules=NEWEST - 1), 5)]
    with pytest.raises(ConfigError) as refusal:
        SyncerHandshake(ADDRESS, None, 1, NamedTimeout("connect_limit_s", 60.0)).agree({})
    assert refusal.value.code == "conflict"


def test_a_learner_does_not_join_a_run_with_newer_rules(script: Script) -> None:
    script.answers = [HandshakeReply(replace(FACTS, rules=NEWEST + 1), 5)]
    with pytest.raises(NewerRelease) as refusal:
        SyncerHandshake(ADDRESS, None, 1, NamedTimeout("connect_limit_s", 60.0)).agree({})
    assert (refusal.value.stored, refusal.value.newest) == (NEWEST + 1, NEWEST)


class Clock:
    """Time that passes only while somebody sleeps [s]."""

    now = 100.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds


def test_an_absent_syncer_fails_after_the_whole_connect_limit(script: Script, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock()
    monkeypatch.setattr(handshake, "time", clock)
    search = SyncerHandshake(ADDRESS, None, 0, NamedTimeout("connect_limit_s", 0.2))
    with pytest.raises(NoAnswer) as missing:
        search.agree({})
    assert clock.now == pytest.approx(100.2)
    assert len(script.questions) == 5, "after 0, 10, 30, 70 and 150 ms"
    assert_mentions(str(missing.value), "no syncer", ADDRESS, "connect_limit_s = 0.2 ", "nothing answers")


@pytest.mark.parametrize(
    ("patience_s", "limit"), [(3.0, "--patience 3"), (0.0, "--patience 0"), (600.0, "connect_limit_s = 60")]
)
def test_patience_bounds_the_first_connection_too(
    monkeypatch: pytest.MonkeyPatch, patience_s: float, limit: str
) -> None:
    clock = Clock()
    waits: list[float] = []

    def nobody(address: str, keys: object, question: RunInfoRequest, timeout_s: float) -> HandshakeReply:
        waits.append(timeout_s)
        clock.sleep(timeout_s)
        return HandshakeReply(trouble=NOBODY)

    monkeypatch.setattr(handshake, "time", clock)
    monkeypatch.setattr(handshake, "ask", nobody)
    search = SyncerHandshake(ADDRESS, None, 0, first_limit(60.0, patience_s))
    with pytest.raises(NoAnswer) as missing:
        search.agree({})
    assert_mentions(str(missing.value), "no syncer", ADDRESS, f"{limit} ", "nothing answers")
    assert clock.now == pytest.approx(100.0 + max(min(patience_s, 60.0), ANSWER_LEAST_S))
    assert min(waits) >= ANSWER_LEAST_S


def test_a_refusal_is_final(script: Script) -> None:
    script.answers = [HandshakeReply(refusal="seed = 1 at the learner, 0 at the syncer")]
    with pytest.raises(ConfigError, match=r"refused.*seed = 1 at the learner"):
        SyncerHandshake(ADDRESS, None, 0, NamedTimeout("connect_limit_s", 60.0)).agree({})
    assert len(script.questions) == 1


def test_handshakes_that_come_to_nothing_are_no_matter_of_waiting(script: Script) -> None:
    script.answers = [
        HandshakeReply(trouble=NO_HANDSHAKE),
        HandshakeReply(trouble=NOBODY),
        HandshakeReply(trouble=NO_HANDSHAKE),
    ]
    with pytest.raises(ConfigError, match="completes no handshake"):
        SyncerHandshake(ADDRESS, None, 0, NamedTimeout("connect_limit_s", 60.0)).agree({})
    assert len(script.questions) == 2 + HANDSHAKES_MAX


def test_version_differences_and_a_replaced_learner_are_reported(
    script: Script, capsys: pytest.CaptureFixture[str]
) -> None:
    script.answers = [HandshakeReply(FACTS, 5)]
    handshake = SyncerHandshake(ADDRESS, None, 2, NamedTimeout("connect_limit_s", 60.0))
    handshake.agree({})
    handshake.compare_fingerprint({"numpy": "1", "jaxlib": "3", "optax": "4"})
    stderr = capsys.readouterr().err
    assert "jaxlib 2 there, 3 here" in stderr and "numpy" not in stderr
    assert "optax" not in stderr  # the syncer of an earlier release does not tell its version
    assert_mentions(stderr, "replaces", "L2", "far, pid 7")


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("model.width", 32),
        ("learners", 2),
        ("seed", 5),
        ("fragments", 2),
        ("sync_interval", 8),
        ("overlap", 1),
        ("inner.learning_rate", 0.5),
        ("lead", 3),
        ("rounds", 7),
        ("data.shards", "file"),
    ],
)
def test_a_mismatched_setting_is_named_with_both_values_and_a_remedy(key: str, value: object) -> None:
    here = claims_of(tiny())
    there = claims_of(tiny().set({key: value}))
    line = first_difference(here, there)
    assert line.startswith(f"{key} = {value} at the learner, {here[stored_key(key)]} at the syncer")
    assert line.endswith(f"--set {key}={here[stored_key(key)]}")


@pytest.mark.parametrize(
    ("key", "value"),
    [("quorum", 2), ("codec", "bf16"), ("merge", "mean"), ("eval_every", 9), ("virtual.step_s", 3.0), ("preset", "")],
)
def test_syncer_only_settings_may_differ(key: str, value: object) -> None:
    assert first_difference(claims_of(tiny()), claims_of(tiny().set({key: value}))) == ""


def test_a_learner_without_a_command_is_told_that_the_run_trains_a_script() -> None:
    built_in = claims_of(tiny())
    of_script = built_in | {"inner.learning_rate": "1.0", handshake.FROZEN: ""}
    assert_mentions(first_difference(of_script, built_in), "-- COMMAND", "--set inner.learning_rate=1.0")


@pytest.mark.parametrize(("key", "value"), [("inner.scale_at", "learner"), ("capture_at", "due")])
def test_a_learner_that_does_not_know_a_newer_setting_is_refused_only_where_that_is_used(key: str, value: str) -> None:
    unknowing = claims_of(tiny())
    assert key not in unknowing
    assert first_difference(claims_of(tiny().set({key: value})), unknowing).endswith(f"--set {key}={value}")


def test_an_update_codec_must_be_the_same_on_both_sides_though_the_default_is_not_claimed() -> None:
    whole = claims_of(tiny())
    compressed = claims_of(tiny(update_codec="bf16"))
    assert "update_codec" not in whole
    assert first_difference(compressed, whole).endswith("--set update_codec=bf16")
    assert first_difference(whole, compressed).endswith("--set update_codec=f32")
    assert first_difference(compressed, compressed) == first_difference(compressed, {"seed": "0"}) == ""


def test_a_key_that_the_other_release_lacks_is_named() -> None:
    assert "new.key" in first_difference(claims_of(tiny()), {"new.key": "1"})


def test_a_corpus_is_identified_by_digest_and_not_by_path(tmp_path: Path) -> None:
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "text.txt").write_text("some text of a run " * 400)
    config = tiny(learners=1).set({"data.source": "path", "data.path": str(tmp_path / "a")})
    corpus = open_text(config.data)
    header = run_header(config, corpus, TrainingProgram(config, corpus), "real", {"chaos": "", "scenario": ""})
    here = claims_of_header(config, header)
    elsewhere = config.set({"data.path": str(tmp_path / "b")})
    assert first_difference(here, {**claims_of(elsewhere), **data_claim(open_text(elsewhere.data))}) == ""
    (tmp_path / "b" / "text.txt").write_text("another text " * 600)
    line = first_difference(here, data_claim(open_text(elsewhere.data)))
    assert line.startswith(f"{DATA} = ") and here[DATA] in line and "--data PATH" in line
    assert first_difference(here, weights_claim(int(header["initial_digest"], 16))) == ""
    assert first_difference(here, weights_claim(1)).startswith(f"{WEIGHTS} = {1:016x} at the learner")
