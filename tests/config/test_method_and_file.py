"""A method that is named beside a file of settings is the method that trains."""

import dataclasses
import json
import pickle
import tarfile
from pathlib import Path

import pytest

from tests.messages import assert_mentions
from workbench.cli.main import main
from workbench.config import ConfigError, RunConfig, diff, flatten, from_toml, load, preset, to_toml
from workbench.config.methods import method_of
from workbench.config.sync_interval import with_rare_hand_overs
from workbench.config.toml_text import settings_toml
from workbench.sweeps.planning import plan_sweep

RELEASED = Path(__file__).parents[1] / "released"
BASE = preset("small-8").set(rounds=240, eval_every=24)
TARGETS = ("decoupled", "diloco", "data_parallel", "heloco", "noloco")


@pytest.fixture
def file(tmp_path):
    return tmp_path / "config.toml"


@pytest.mark.parametrize("write", [to_toml, settings_toml], ids=["with its method", "of an earlier release"])
@pytest.mark.parametrize("stored", ["decoupled", "muloco", "data_parallel", "fedbuff"])
def test_a_stored_config_is_switched_as_in_python(stored, write, file):
    file.write_text(write(BASE.set(method=stored)))
    assert load(toml=file) == BASE.set(method=stored)
    for method in TARGETS:
        switched = load(toml=file, sets=[f"method={method}", "seed=3"])
        assert switched == BASE.set(method=method, seed=3)
        assert switched.method == method_of(flatten(switched)) == method


def test_the_config_of_the_first_release_is_switched(file):
    with tarfile.open(RELEASED / "runs.tar.xz") as archive:
        (member,) = [name for name in archive.getnames() if name.endswith("kills/config.toml")]
        file.write_bytes(archive.extractfile(member).read())
    config = load(toml=file, method="diloco")
    assert (config.quorum, config.fragments, config.merge, config.rounds) == (1, 1, "mean", 24)


def test_train_switches_a_stored_config_and_says_what_changed(file, capsys):
    file.write_text(to_toml(BASE))
    assert main(["train", "--config", str(file), "--method", "diloco", "--set", "merge=rda", "--keys", "--json"]) == 0
    captured = capsys.readouterr()
    rows = json.loads(captured.out)
    assert {key: (rows[key]["value"], rows[key]["from"]) for key in ("grace", "rounds", "merge", "learners")} == {
        "grace": ("all", "method diloco"),
        "rounds": (20, "method diloco"),
        "merge": ("rda", "command line"),
        "learners": (8, str(file)),
    }
    assert_mentions(captured.err, "diloco", str(file), "rounds = 20", "grace = all")


def test_a_method_added_to_a_stored_config_switches_it_on_every_route(file):
    text = f'method = "diloco"\n{to_toml(BASE)}'
    file.write_text(text)
    routes = [
        load(toml=file),
        from_toml(text),
        load(**dataclasses.asdict(BASE), method="diloco"),
        RunConfig().set(flatten(BASE), method="diloco"),
    ]
    assert routes == [BASE.set(method="diloco")] * len(routes)


def test_its_own_method_added_to_a_stored_config_changes_nothing(file):
    tuned = BASE.set(method="diloco", merge="rda")
    file.write_text(f'method = "diloco"\n{to_toml(tuned)}')
    assert load(toml=file) == tuned


@pytest.mark.parametrize("method", ["diloco", "data_parallel"])
def test_the_method_of_a_stored_config_follows_the_learners(method, file):
    file.write_text(to_toml(BASE.set(method=method)))
    assert load(toml=file, sets=["learners=2"]) == BASE.set(learners=2).set(method=method)


def test_the_counts_of_a_stored_config_do_not_fix_the_period_of_data_parallel(file):
    file.write_text(to_toml(BASE))
    assert not load(toml=file, method="data_parallel").chosen_method.fixed_period
    assert with_rare_hand_overs(load(toml=file, method="data_parallel"))[0].sync_interval > 1
    assert load(toml=file, method="data_parallel", rounds=240).chosen_method.fixed_period


@pytest.mark.parametrize(
    "text",
    [
        "sync_interval = 8\nfragments = 4\nrounds = 100\nquorum = 2",
        'method = "sparseloco"\ncodec.k = 8\nrounds = 10',
        'method = "data_parallel"\nlearners = 8',
        'quorum = 3\nmerge = "trimmed_mean"\n"merge.trim" = 0.2',
    ],
)
def test_a_short_file_of_another_method_is_switched(text, file):
    file.write_text(text)
    for method in ("diloco", "heloco"):
        assert load(toml=file, method=method) == load(toml=file).set(method=method)


def test_a_short_file_need_not_be_possible_before_the_switch(file):
    file.write_text("sync_interval = 8\nquorum = 6")
    config = load(toml=file, method="diloco", learners=6)
    assert (config.sync_interval, config.fragments, config.learners) == (8, 1, 6)


@pytest.mark.parametrize(
    ("text", "method"),
    [("learners = 3\nrounds = 120", "diloco"), ("outer_lr = 0.9", "heloco"), ('codec = "bf16"', "muloco")],
)
def test_a_short_file_that_fits_the_method_counts_as_typed(text, method, file):
    file.write_text(text)
    assert load(toml=file, method=method) == load(sets=[text.replace(" ", "")], method=method)


def test_a_name_edited_in_the_stored_table_is_refused(file):
    file.write_text(to_toml(BASE).replace('name = "decoupled"', 'name = "diloco"'))
    with pytest.raises(ConfigError) as refusal:
        load(toml=file)
    assert refusal.value.key == "method"
    assert load(toml=file, method="diloco") == BASE.set(method="diloco")


@pytest.mark.parametrize("stored", ["decoupled", "muloco"])
def test_a_sweep_of_methods_is_not_tuned_by_the_config_that_it_starts_from(stored, file):
    config = BASE.set(method=stored)
    file.write_text(f"seeds = 1\n{to_toml(config)}\n[sweep]\nmethod = {list(TARGETS)}\n")
    spelled_out = {key: value for key, (_, value) in diff(RunConfig(), config).items()}
    for plan in (plan_sweep(file), plan_sweep({"method": TARGETS}, seeds=1, **spelled_out)):
        assert [cell.config for cell in plan.cells] == [BASE.set(method=method) for method in TARGETS]


@pytest.mark.parametrize(
    ("method", "tuning"),
    [("heloco", {"outer_learning_rate": 0.2}), ("sparseloco", {"codec.k": 8}), ("fedasync", {"max_staleness": 8})],
)
def test_a_tuned_method_that_is_spelled_out_leaves_no_part_behind(method, tuning):
    tuned = RunConfig().set(method=method).set(tuning)
    spelled_out = load(**{key: value for key, (_, value) in diff(RunConfig(), tuned).items()})
    assert spelled_out.method == method
    switched = spelled_out.set(method="diloco")
    assert (switched.correct, switched.codec, switched.inner.optimizer) == ("none", "f32", "adamw")
    assert switched.set(method=method) == tuned


@pytest.mark.parametrize("method", ["diloco", "data_parallel"])
def test_the_pickle_of_an_earlier_release_has_a_method(method):
    earlier = BASE.set(method=method)
    del vars(earlier)["chosen_method"]
    restored = pickle.loads(pickle.dumps(earlier))
    assert restored.method == method
    assert restored.set(method="decoupled") == BASE
