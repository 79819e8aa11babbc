"""Classes of live settings, their revisions, and when each acts (docs/design/protocol.md, "Live settings")."""

from typing import Any

import pytest

from tests.protocol.syncer_harness import MS, SECOND, begun, config_of, fixed_of, settings_book_of
from workbench.config import ConfigError
from workbench.config.keys import SETTINGS
from workbench.protocol import events as ev
from workbench.protocol import messages as msg
from workbench.protocol.records import Kind
from workbench.protocol.settings import LEARNER_KEYS, MERGE_KEYS, POLICY_KEYS

T = 2
CLASSES: dict[str, dict[str, Any]] = {
    "policy": {
        "quorum": 2,
        "eligibility": "paced",
        "grace": "all",
        "grace_s": 1.0,
        "grace_gamma": 0.1,
        "grace_cap_steps": 2.0,
        "pull_limit_min_s": 0.5,
        "guard_nonfinite": False,
        "guard_norm": 4.0,
        "guard_cosine": True,
        "quarantine_after": 2,
        "global_batch": 8,
        "accumulation_max": 2,
        "max_staleness": 3,
        "early_pull": False,
    },
    "arithmetic": {
        "merge": "mean",
        "weights": "uniform",
        "outer": "sgd",
        "outer_learning_rate": 0.1,
        "outer_momentum": 0.2,
        "codec": "bf16",
        "correct": "mixing",
    },
    "learner": {
        "fold": "blend",
        "fold_alpha": 0.25,
        "lead": 3,
        "inner.lr_scale": 1.0,  # a factor on rate_scale too; tests/virtual/test_live_learning_rate.py has others
        "inner.learning_rate": 1e-4,
        "inner.batch_size": 4,
        "inner.gradient_accumulation_steps": 2,
    },
}


def test_every_live_setting_is_of_a_class_and_every_other_is_fixed() -> None:
    live = {*POLICY_KEYS, *MERGE_KEYS, *LEARNER_KEYS}
    assert live == {key for settings in CLASSES.values() for key in settings}
    book = settings_book_of(config_of())
    fixed = fixed_of(config_of())
    for key in SETTINGS:
        if key not in live:
            with pytest.raises(ConfigError, match=rf"{key} cannot change.*live settings: quorum"):
                book.apply({key: 1}, fixed)
    assert book.revision == 0


FIELDS = {
    "inner.learning_rate": "rate_scale",
    "inner.lr_scale": "rate_scale",
    "inner.batch_size": "batch",
    "inner.gradient_accumulation_steps": "accumulation",
}


@pytest.mark.parametrize("name", CLASSES)
def test_each_setting_lands_in_its_class(name: str) -> None:
    book = settings_book_of(config_of())
    fixed = fixed_of(config_of())
    part: Any = {"policy": book.policy, "arithmetic": book.merge, "learner": book.learner}[name]
    for revision, (key, value) in enumerate(CLASSES[name].items(), 1):
        book.apply({key: value}, fixed)
        part = {"policy": book.policy, "arithmetic": book.merge, "learner": book.learner}[name]
        field = FIELDS.get(key, key)
        expected = value / config_of().inner.learning_rate if key == "inner.learning_rate" else value
        assert getattr(part, field) == expected and book.revision == revision
        assert (
            book.in_force()[key] == pytest.approx(value)
            if key == "inner.learning_rate"
            else book.in_force()[key] == value
        )
    assert book.in_force().keys() == {*POLICY_KEYS, *MERGE_KEYS, *LEARNER_KEYS}


@pytest.mark.parametrize(
    "values",
    [
        {"quorum": 0},
        {"quorum": 3},
        {"quorum": 1.5},
        {"quorum": True},
        {"grace": "some"},
        {"grace_gamma": 1.5},
        {"grace_s": float("nan")},
        {"guard_nonfinite": "yes"},
        {"lead": -1},
        {"lead": 1.5},
        {"inner.batch_size": 2.5},
        {"merge": "geomedian"},
        {"nothing": 1},
        {"pull_limit_min_s": 3.0},
        {"quorum": 1, "merge": "none"},
    ],
)
def test_an_invalid_change_is_refused_whole(values: dict[str, Any]) -> None:
    config = config_of()
    book = settings_book_of(config)
    before = settings_book_of(config)
    with pytest.raises(ConfigError):
        book.apply(values, fixed_of(config))
    assert book == before


def test_a_robust_rule_needs_a_quorum_that_it_can_hold_with() -> None:
    config = config_of(learners=4, quorum=2)
    book = settings_book_of(config)
    fixed = fixed_of(config)
    for change in ({"merge": "median"}, {"merge": "trimmed_mean", "quorum": 1}):
        with pytest.raises(ConfigError, match=r"quorum of 3.*merge=\w+ quorum=3"):
            book.apply(change, fixed)
    book.apply({"merge": "median", "quorum": 3}, fixed)
    with pytest.raises(ConfigError, match="median") as refused:
        book.apply({"quorum": 2}, fixed)
    assert (refused.value.code, refused.value.key) == ("conflict", "merge")
    assert (book.revision, book.policy.quorum) == (1, 3)
    with pytest.raises(ConfigError, match=r"2 of 2 learners.*merge=mean") as refused:
        config_of(learners=2, quorum=2, merge="geometric_median")
    assert (refused.value.code, refused.value.key) == ("conflict", "merge")


def test_a_pull_limit_above_the_heartbeat_limit_names_both() -> None:
    with pytest.raises(ConfigError, match=r"pull_limit_min_s = 3.0.*heartbeat_limit_s = 2;.*up to 2"):
        settings_book_of(config_of()).apply({"pull_limit_min_s": 3.0}, fixed_of(config_of()))
    with pytest.raises(ConfigError, match=r"heartbeat_limit_s = 2.0") as refused:
        config_of(pull_limit_min_s=3.0)
    assert (refused.value.code, refused.value.key) == ("conflict", "pull_limit_min_s")


def test_an_inner_rate_of_zero_cannot_be_scaled() -> None:
    config = config_of().set({"inner.learning_rate": 0.0})
    with pytest.raises(ConfigError, match=r"inner.learning_rate .* began with 0"):
        settings_book_of(config).apply({"inner.learning_rate": 0.1}, fixed_of(config))


def test_a_lead_of_none_is_a_lead() -> None:
    book = settings_book_of(config_of(lead=2))
    book.apply({"lead": None}, fixed_of(config_of()))
    assert book.learner.lead is None


# at the syncer


def test_a_change_is_recorded_with_requester_round_and_revision() -> None:
    talk = begun()
    talk.give(ev.SettingsRequested({"quorum": 2}, "page"), 5 * MS)
    talk.give(ev.SettingsRequested({"grace": "all"}, "notebook"))
    first, second = talk.of(Kind.SETTING_CHANGED)
    assert (first.setting, first.round, first.detail) == (
        1,
        talk.state.next_t,
        {"values": {"quorum": 2}, "who": "page"},
    )
    assert (second.setting, second.detail["who"]) == (2, "notebook"), "two controllers: the syncer's order counts"
    assert talk.state.book.revision == 2


def test_a_refused_change_is_recorded_with_the_reason_and_changes_nothing() -> None:
    talk = begun()
    talk.give(ev.SettingsRequested({"sync_interval": 5}, "page"))
    (refused,) = talk.of(Kind.SETTING_REFUSED)
    assert refused.reason.startswith("sync_interval cannot change") and refused.detail["who"] == "page"
    assert talk.state.book.revision == 0 and not talk.to(0, msg.Change)


def test_policy_acts_at_once_on_waiting_rounds_too() -> None:
    talk = begun(learners=3, grace="all")
    talk.step(0, MS, g=2)
    assert talk.state_of(T) == "GRACE"
    talk.give(ev.SettingsRequested({"quorum": 2}, "page"))
    assert talk.state_of(T) == "READY", "the quorum of a round in flight"
    talk.give(ev.SettingsRequested({"quorum": 1}, "page"))
    assert talk.state_of(T) == "GRACE"
    talk.give(ev.SettingsRequested({"grace": "fixed", "grace_s": 0.5}, "page"))
    assert talk.round(T).window_ns == SECOND // 2, "its grace window"
    talk.give(ev.SettingsRequested({"eligibility": "paced"}, "page"))
    assert talk.state_of(T) == "PULLING", "its rule of admission: all are admitted now"
    until = talk.round(T).pull_until
    talk.give(ev.SettingsRequested({"pull_limit_min_s": 1.25}, "page"))
    assert talk.round(T).pull_until == until + SECOND, "its pull limit"
    talk.give(ev.SettingsRequested({"guard_nonfinite": False}, "page"))
    talk.answer(0, T, finite=False)
    assert list(talk.round(T).contributions) == [0], "its guards"


def test_arithmetic_acts_on_rounds_opened_later() -> None:
    talk = begun()
    talk.give(ev.SettingsRequested({"codec": "bf16", "weights": "uniform"}, "page"))
    talk.step(0, MS, g=2)
    assert [p.codec for p in talk.to(0, msg.Pull)] == ["f32"]
    talk.answer(0, T)
    order = talk.merged()
    talk.committed()
    assert order.weights == [200.0**2 / 2]
    talk.fold(0)
    talk.step(0, MS, g=4)
    assert [p.codec for p in talk.to(0, msg.Pull)] == ["f32", "bf16"], "the PULL names the codec"
    talk.says(0, talk.puppets[0].fragment(4, codec="bf16"))
    assert talk.merged().weights == [1.0]


def test_a_changed_outer_optimiser_starts_with_fresh_state_once_and_recorded() -> None:
    talk = begun(sync_interval=2, fragments=2)
    fresh = []
    for t, p, change in (
        (1, 1, None),
        (2, 0, {"outer": "sgd"}),
        (3, 1, None),
        (4, 0, None),
        (5, 1, None),
        (6, 0, None),
    ):
        if change:
            talk.give(ev.SettingsRequested(change, "page"))
        talk.step(0, MS, g=t)
        talk.answer(0, t, p)
        fresh.append((p, talk.merged().fresh_outer))
        talk.committed()
        talk.fold(0, p)
    assert fresh == [(1, False), (0, False), (1, True), (0, True), (1, False), (0, False)]
    assert [r.detail["fresh_outer"] for r in talk.of(Kind.MERGED)] == [f for _, f in fresh]


def test_learners_hear_of_their_settings() -> None:
    talk = begun()
    talk.give(ev.SettingsRequested({"fold": "blend", "inner.learning_rate": 1.5e-3}, "page"))
    for m in (0, 1):
        (change,) = talk.to(m, msg.Change)
        assert (change.revision, change.settings["fold"], change.settings["rate_scale"]) == (1, "blend", 0.5)
        assert change.origin == talk.of(Kind.SETTING_CHANGED)[0].seq


def test_a_change_that_was_lost_is_sent_again_with_the_metadata_that_lacks_it() -> None:
    talk = begun()
    talk.give(ev.SettingsRequested({"fold": "blend"}, "page"))
    talk.step(0)
    assert [c.revision for c in talk.to(0, msg.Change)] == [1, 1]
    talk.puppets[0].revision = 1
    talk.step(0)
    assert len(talk.to(0, msg.Change)) == 2


def test_a_late_joiner_is_welcomed_with_the_current_settings() -> None:
    talk = begun()
    talk.give(ev.SettingsRequested({"fold_alpha": 0.75}, "page"))
    talk.join(0)
    welcome = talk.to(0, msg.Welcome)[-1]
    assert (welcome.revision, welcome.settings["fold_alpha"]) == (1, 0.75)


def test_a_quarantine_of_a_learner_that_never_joined_is_refused() -> None:
    talk = begun()
    talk.give(ev.QuarantineRequested(7, True, "page"))
    assert [r.reason for r in talk.of(Kind.SETTING_REFUSED)] == ["L7 has not joined; nothing to quarantine"]
