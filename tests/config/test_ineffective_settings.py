"""Settings without an effect are told, each once, and only those that somebody has set."""

from typing import Any

import pytest
from hypothesis import given

from tests.config.strategies import configs
from workbench.config import PRESETS, RunConfig, flatten, preset
from workbench.config.idle_settings import idle_in, idle_notes
from workbench.config.keys import SETTINGS
from workbench.protocol.settings import fixed_settings_of, settings_book_of, values_in_force


def keys_and_cause(note: str) -> tuple[list[str], str]:
    """Return the keys that a note names, and the setting or flag that keeps them from acting."""
    note = note.partition(";")[0]  # advice may follow
    *keys, last = note.split(", ")
    return [*keys, last.split()[0]], note.partition(" with ")[2]


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"grace_s": 1.0}, (["grace_s"], "grace = adaptive")),
        ({"grace": "fixed", "grace_gamma": 0.5}, (["grace_gamma"], "grace = fixed")),
        (
            {"grace": "all", "grace_gamma": 0.5, "grace_cap_steps": 2.0},
            (["grace_cap_steps", "grace_gamma"], "grace = all"),
        ),
        ({"fold_alpha": 0.2}, (["fold_alpha"], "fold = overwrite")),
        ({"model.from_scratch": True}, (["model.from_scratch"], "an empty model.pretrained")),
        ({"anchors_kept": 3}, (["anchors_kept"], "anchor = current")),
        ({"outer": "sgd", "outer_momentum": 0.9}, (["outer_momentum"], "outer = sgd")),
        (
            {"inner.lr_schedule": "constant", "inner.warmup_steps": 5},
            (["inner.warmup_steps"], "inner.lr_schedule = constant"),
        ),
        ({"inner.optimizer": "sgd", "inner.beta1": 0.5}, (["inner.beta1"], "inner.optimizer = sgd")),
        ({"eval_every": 0, "eval_batches": 3}, (["eval_batches"], "eval_every = 0")),
        (
            {"virtual.step_s": 1.0, "virtual.packet_loss": 0.1},
            (["virtual.packet_loss", "virtual.step_s"], "--clock real"),
        ),
    ],
)
def test_ineffective_settings_get_one_note_with_the_cause(
    changes: dict[str, Any], expected: tuple[list[str], str]
) -> None:
    (note,) = idle_in(RunConfig().set(changes), "real")
    assert keys_and_cause(note) == expected and "no effect" in note


def test_effective_settings_get_no_note() -> None:
    acting = {"grace": "fixed", "grace_s": 1.0, "fold": "blend", "fold_alpha": 0.2, "anchor": "base", "anchors_kept": 3}
    assert idle_in(RunConfig().set(acting), "real") == []
    assert all(idle_in(preset(name), clock) == [] for name in PRESETS for clock in ("real", "virtual"))


def test_in_virtual_time_the_model_acts_and_cores_do_not() -> None:
    config = RunConfig().set({"virtual.step_model": "fixed", "virtual.jitter": 0.3, "machine.cores": "spread"})
    assert list(map(keys_and_cause, idle_in(config, "virtual"))) == [
        (["machine.cores"], "--clock virtual"),
        (["virtual.jitter"], "virtual.step_model = fixed"),
    ]


def test_a_live_change_is_judged_by_what_is_in_force_after_it() -> None:
    config = RunConfig()
    book = settings_book_of(config)
    change = {"grace": "fixed", "grace_gamma": 0.3}
    book.apply(change, fixed_settings_of(config))
    values = values_in_force(config, book)
    assert (values["grace"], values["grace_gamma"], values["fold"]) == ("fixed", 0.3, "overwrite")
    assert list(map(keys_and_cause, idle_notes(values, change, "real"))) == [(["grace_gamma"], "grace = fixed")]


@given(configs())
def test_no_key_is_in_two_notes_for_any_config(config: RunConfig) -> None:
    for clock in ("real", "virtual"):
        notes = idle_notes(flatten(config), SETTINGS, clock)
        keys = [key for note in notes for key in note.split(" ha")[0].split(", ")]
        assert len(keys) == len(set(keys)) and set(keys) <= set(SETTINGS)
        assert not any("{" in note.split(" with ")[1] for note in notes)
