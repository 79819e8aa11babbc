"""A configuration stores its method, and the user's values apart from it."""

import contextlib
import dataclasses
import importlib
import pickle
import tomllib
from copy import replace

import pytest

from workbench.config import (
    PRESETS,
    ConfigError,
    RunConfig,
    flatten,
    from_toml,
    load,
    methods,
    preset,
    registry,
    to_toml,
)
from workbench.config.methods import METHODS, _catalog
from workbench.config.toml_text import settings_toml
from workbench.engine.launch import launch
from workbench.sweeps.planning import plan_sweep
from workbench.sweeps.training import order_of

OTHER_METHODS = [method for method in METHODS if method != "decoupled"]


@pytest.mark.parametrize("name", PRESETS)
def test_a_preset_is_unchanged_by_a_switch_to_each_method_and_back(name):
    base = travelled = preset(name)
    for method in METHODS:
        switched = base.set(method=method)
        travelled = travelled.set(method=method)
        assert switched.method == method
        assert switched.set(method="decoupled") == base
        assert travelled == switched
    assert travelled.set(method="decoupled") == base


@pytest.mark.parametrize("method", OTHER_METHODS)
def test_the_users_values_survive_a_switch_a_stored_file_and_a_switch_back(method):
    base = RunConfig(
        learners=3,
        rounds=101,
        sync_interval=8,
        fragments=4,
        overlap=3,
        quorum=2,
        merge="mean",
        outer_learning_rate=0.25,
    )
    base = base.set(trigger="variance", eligibility="paced", checkpoint_every=7, max_staleness=2)
    text = to_toml(base.set(method=method))
    assert to_toml(from_toml(text)) == text
    assert from_toml(text).set(method="decoupled") == base


@pytest.mark.parametrize(
    ("method", "values"),
    [
        ("diloco", {"merge": "rda", "rounds": 7}),
        ("sparseloco", {"codec.k": 8}),
        ("heloco", {"outer_learning_rate": 0.2}),
        ("fedbuff", {"quorum": 3, "rounds": 11}),
        ("local_sgd", {"first_round": 5}),
        ("data_parallel", {"rounds": 43, "inner.batch_size": 20}),
    ],
)
def test_a_tuned_method_survives_a_switch_and_back(method, values):
    tuned = RunConfig(sync_interval=8, fragments=2).set(method=method).set(values)
    assert tuned.method == method
    for other in METHODS.keys() - {method}:
        assert tuned.set(method=other).set(method=method) == tuned, other


def test_a_value_that_is_set_under_another_method_stays():
    base = preset("llama-150m")
    changes = {"seed": 3, "outer_learning_rate": 0.9, "learners": 8}
    for method in ("noloco", "data_parallel", "diloco"):
        assert base.set(method=method).set(changes).set(method="decoupled") == base.set(changes)


def test_an_edit_without_set_counts_as_the_users():
    edited = replace(preset("llama-150m").set(method="diloco"), overlap=5, rounds=10)
    back = edited.set(method="decoupled")
    assert (back.overlap, back.fragments, back.rounds) == (5, 24, 240)


def test_naming_the_current_method_gives_its_plain_settings():
    assert RunConfig(quorum=2).set(method="decoupled") == RunConfig()


def test_the_quorum_of_a_tuned_method_follows_the_learners_unless_it_was_set():
    tuned = RunConfig().set(method="fedbuff", merge="rda").set(learners=8)
    assert (tuned.quorum, tuned.merge) == (4, "rda")
    assert tuned.set(quorum=3).set(learners=6).quorum == 3


@pytest.mark.parametrize("method", METHODS)
def test_the_method_of_a_file_without_one_is_inferred(method):
    text = settings_toml(RunConfig(rounds=240, eval_every=0).set(method=method))
    old = from_toml(text)
    assert old.chosen_method is None
    assert old.method == method
    assert to_toml(old) == text
    assert old.set(method="decoupled") == RunConfig(rounds=240, eval_every=0)


@pytest.mark.parametrize("write", [to_toml, settings_toml])
@pytest.mark.parametrize("name", [name for name, method in METHODS.items() if method.earlier])
def test_a_method_with_the_settings_of_an_earlier_release_keeps_them_and_its_name(name, write, monkeypatch):
    base = RunConfig(rounds=240, eval_every=0)
    today = METHODS[name]
    earlier = methods.join_earlier(today) | ({"topology": "star"} if today.all_reduces else {})
    with monkeypatch.context() as then:
        then.setitem(METHODS, name, today._replace(values={**today.values, **earlier}))
        stored = base.set(method=name)
        text = write(stored)
    old = from_toml(text)
    assert old == stored != base.set(method=name)
    assert old.method == methods.method_of(flatten(old)) == name
    changed = flatten(old.set(learners=8, overlap=0))
    assert changed.items() >= methods.resolved(earlier, changed).items()
    assert old.set(method="decoupled") == base
    assert old.set(method=name) == base.set(method=name)


def test_the_stored_method_changes_neither_equality_nor_a_cached_run(tmp_path):
    base = preset("tiny-4")
    travelled = base.set(method="diloco").set(method="decoupled")
    assert len({base, travelled}) == 1
    cells = [plan_sweep({"merge": ["mean"]}, seeds=1, config=config).cells[0] for config in (base, travelled)]
    assert order_of(cells[0], tmp_path, "") == order_of(cells[1], tmp_path, "")


def test_the_stored_method_passes_every_route(tmp_path):
    base = preset("llama-150m")
    config = base.set(method="diloco")
    (tmp_path / "config.toml").write_text(to_toml(config))
    (tmp_path / "sweep.toml").write_text(f'seeds = 1\n{to_toml(config)}\n[sweep]\nmerge = ["mean"]\n')
    copies = [
        load(toml=tmp_path / "config.toml"),
        plan_sweep(tmp_path / "sweep.toml").cells[0].config,
        load(**dataclasses.asdict(config)),
        RunConfig().set(vars(config)),
        pickle.loads(pickle.dumps(config)),
    ]
    assert [copy.set(method="decoupled") for copy in copies] == [base] * len(copies)


def test_a_replaced_custom_part_needs_no_trust():
    custom = from_toml('merge = "rule(a=1)@0123456789abcdef"\n')
    text = to_toml(custom.set(method="diloco"))
    registry.admit(False, {}, [text])
    assert from_toml(text).set(method="decoupled") == custom


@pytest.mark.parametrize(
    "line", ["colour = 1", "replaced.quorom = 1", "replaced.quorum = 0", "counts.rounds = [1, 0, 1]"]
)
def test_a_damaged_table_is_refused(line):
    with pytest.raises(ConfigError):
        from_toml(f"{to_toml(RunConfig())}{line}\n")


@pytest.mark.usefixtures("real_processes")
@pytest.mark.parametrize(
    ("values", "sync_interval"), [({}, 10), ({"eval_every": 0}, 50), ({"sync_interval": 1}, 1), ({"rounds": 99}, 1)]
)
def test_data_parallel_launches_the_same_wherever_it_is_named(values, sync_interval, tmp_path, monkeypatch):
    monkeypatch.setattr("workbench.engine.launch.start_supervisor", lambda *_, **__: None)
    monkeypatch.setattr("workbench.engine.launch.Run", lambda *_, **__: contextlib.nullcontext())
    config = load(rounds=143, data="workbench_manual")
    launch(config, tmp_path / "argument", method="data_parallel", **values)
    launch(config.set(method="data_parallel", **values), tmp_path / "config")
    by_argument, by_config = ((tmp_path / name / "config.toml").read_text() for name in ("argument", "config"))
    assert by_argument == by_config
    assert tomllib.loads(by_config)["period"] == sync_interval


def test_a_new_method_is_one_file(tmp_path, monkeypatch):
    (tmp_path / "half_diloco.py").write_text(
        "from workbench.config.methods._base import DILOCO, Method\n"
        'METHOD = Method(about="half the bytes", paper="", values={**DILOCO, "codec": "bf16"})\n'
    )
    monkeypatch.setattr(methods, "__path__", [*methods.__path__, str(tmp_path)])
    importlib.invalidate_caches()
    scanned = _catalog.scan_methods()
    assert list(scanned) == [*METHODS, "half_diloco"]
    monkeypatch.setitem(METHODS, "half_diloco", scanned["half_diloco"])
    config = load(sets=["method=half-diloco"])
    assert (config.method, config.codec, config.quorum) == ("half_diloco", "bf16", 1)
    assert config.set(method="decoupled") == RunConfig()
