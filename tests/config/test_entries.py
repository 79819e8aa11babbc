"""Every entry changes a stored configuration in the same way."""

import argparse
import random
from contextlib import suppress
from types import SimpleNamespace

import pytest

from workbench.cli import options
from workbench.config import ConfigError, RunConfig, flatten, from_toml, load, to_toml
from workbench.config.aliases import with_known_keys
from workbench.config.keys import SETTINGS, expand_grace, live_keys, slot_of
from workbench.config.sources import ConfigSources
from workbench.config.typed_settings import TYPED
from workbench.dashboard.components.fields import text_of
from workbench.dashboard.new import experiment
from workbench.protocol.settings import fixed_settings_of, settings_book_of
from workbench.protocol.syncer.machine import new_state
from workbench.run_plan import build_run_config
from workbench.sweeps.planning import plan_sweep
from workbench.tape.checkpoints.resume_point import replacements
from workbench.training.batches.token_counts import resolve_epochs

LIVE_CHANGES = [
    {"quorum": 3},
    {"quorum": 9},
    {"grace": "200ms"},
    {"merge": "mean"},
    {"merge": "median"},
    {"merge": "trimmed_mean", "merge.trim": 0.2, "quorum": 3},
    {"outer.rate": 0.3},
    {"codec": "int8"},
    {"lead": 2},
    {"max_staleness": 4},
    {"global_batch": 32},
    {"global_batch": 7},
    {"pull_limit_min_s": 30},
    {"inner.learning_rate": 0.02},
    {"inner.batch_size": 8},
]
OTHER_CHANGES = [
    {"learners": 8},
    {"learners": 2},
    {"rounds": 50},
    {"sync_interval": 24},
    {"sync_interval": 3},
    {"fragments": 2},
    {"until.tokens": "4.2M"},
    {"until.epochs": 0.5},
    {"until.seconds": 9},
    {"until.loss": 2.0},
    {"inner.optimizer": "sm3"},
    {"inner.optimizer": "lion"},
    {"inner.optimizer": "muon"},
    {"inner.max_grad_norm": 2},
    {"model.kind": "moe"},
    {"model.kind": "vit"},
    {"model.width": 30},
    {"eval_batches": 3},
    *({"method": name} for name in ("diloco", "data_parallel", "muloco", "demo", "fedbuff", "sparseloco")),
]
CHANGES = LIVE_CHANGES + OTHER_CHANGES


def draw_change(rng, pool):
    """Return one or two changes together; the first one always holds."""
    first, second = rng.sample(pool, 2)
    return rng.choice([{}, second]) | first


def draw_stored(rng):
    """Return the text of a configuration as its run stores it."""
    while True:
        with suppress(ConfigError):
            # Without the preset's checkpoints, which only a sweep leaves out.
            config = load("lab-4", checkpoint_every=0, **draw_change(rng, CHANGES))
            return to_toml(resolve_epochs(config))


def by_flags(file, change):
    parser = options.Parser()
    options.add_config(parser)
    flags = [f"--set={key}={value}" for key, value in change.items()]
    return options.build_config(parser.parse_args(["--config", str(file), *flags], argparse.Namespace()))


def by_keywords(file, change):
    return build_run_config(file, change, "virtual")


def by_set(file, change):
    return from_toml(file.read_text()).set(change)


def by_dict(file, change):
    return build_run_config(vars(from_toml(file.read_text())), change, "virtual")


def by_sweep_keywords(file, change):
    return plan_sweep({"eval_every": [8]}, seeds=1, config=file, **change).cells[0].config


def by_sweep_file(file, change):
    sweep_file = file.with_name("sweep.toml")
    sweep_file.write_text(f"seeds = 1\n{file.read_text()}\n[sweep]\neval_every = [8]\n")
    return plan_sweep(sweep_file, **change).cells[0].config


def by_sweep_arm(file, change):
    plan = plan_sweep({"eval_every": [8]}, arms={"changed": change}, seeds=1, config=file)
    return (plan.unequal or plan).cells[0].config  # before the sweep gives its runs equal tokens


def by_form(file, change):
    base = from_toml(file.read_text())
    texts = experiment.form_of(base)[1]
    for key, value in expand_grace(with_known_keys(change, TYPED)).items():
        if slot_of(key):
            texts[experiment.OPTIONS] += f" {key}={value}"
        elif key == "method":
            texts[key] = value
        else:
            texts[key] = f"{text_of(value)} "  # typed, even if the field showed that value
    filled, problems = experiment.read(texts, base)
    if filled is None:
        raise ConfigError(str(problems))
    return filled.config


def outcome(entry, file, change):
    """Return the method and settings of the run that an entry would start, or the code and key of its refusal."""
    try:
        config = resolve_epochs(entry(file, change))
    except ConfigError as error:
        return {"refused": (error.code, error.key)}
    return {"method": config.method, **flatten(config), "eval_every": None}  # the sweeps vary it


@pytest.mark.parametrize("seed", range(40))
def test_every_entry_gives_the_same_result_or_the_same_refusal(seed, tmp_path):
    rng = random.Random(seed)
    file = tmp_path / "config.toml"
    file.write_text(draw_stored(rng))
    change = draw_change(rng, CHANGES) | CHANGES[seed % len(CHANGES)]
    if change.get("method") == from_toml(file.read_text()).method:  # the form cannot choose it again
        del change["method"]

    expected = outcome(by_set, file, change)
    for entry in (by_flags, by_keywords, by_dict, by_sweep_keywords, by_sweep_file, by_sweep_arm):
        assert outcome(entry, file, change) == expected, (entry.__name__, change)

    in_form = outcome(by_form, file, change)
    assert in_form == expected or in_form.keys() == expected.keys() == {"refused"}, change  # a field shows no code


@pytest.mark.parametrize("seed", range(60))
def test_a_resume_gives_the_same_live_settings_or_the_same_refusal(seed):
    rng = random.Random(seed)
    stored = from_toml(draw_stored(rng))
    change = draw_change(rng, LIVE_CHANGES) | LIVE_CHANGES[seed % len(LIVE_CHANGES)]
    state = new_state(fixed_settings_of(stored), settings_book_of(stored))
    history = SimpleNamespace(recovered=lambda cut: SimpleNamespace(state=state))
    run = SimpleNamespace(config=stored, header={}, history=history)

    try:
        kept = {"topology": stored.topology, "quorum": stored.quorum}  # those of a baseline give way only in a new run
        expected = flatten(stored.set(kept | change))
    except ConfigError as error:
        with pytest.raises(ConfigError) as refusal:
            replacements(run, None, change)
        assert refusal.value.code == error.code
        return
    replacements(run, None, change)
    in_force = state.book.in_force()
    assert {key: in_force[key] for key in live_keys()} == pytest.approx({key: expected[key] for key in live_keys()})


@pytest.mark.parametrize("entry", [by_flags, by_keywords, by_sweep_file, by_form])
def test_another_optimiser_brings_its_numerics(entry, tmp_path):
    file = tmp_path / "config.toml"
    file.write_text(to_toml(load("lab-4")))
    numerics = entry(file, {"inner.optimizer": "sm3"}).model.numerics
    assert numerics == load("lab-4", optimizer="sm3").model.numerics > SETTINGS["model.numerics"].default


def test_other_epochs_replace_those_that_a_run_stored_as_tokens(tmp_path):
    file = tmp_path / "config.toml"
    file.write_text(to_toml(resolve_epochs(load("lab-4", until_epochs=0.03))))
    epochs = [0.03, 0.06, 0.12]
    expected = [resolve_epochs(load("lab-4", until_epochs=count)).until.tokens for count in epochs]
    assert len(set(expected)) == 3

    plan = plan_sweep({"merge": ["rda"]}, along={"until.epochs": epochs}, config=file, seeds=1)
    form = experiment.Experiment(from_toml(file.read_text()), varied={"until.epochs": epochs})
    assert [cell.config.until.tokens for cell in plan.cells] == expected
    assert [config.until.tokens for config in form.configs()] == expected


def test_tokens_that_the_user_gave_hold_beside_epochs():
    assert RunConfig().set(until_tokens=5000).set(until_epochs=1).until.tokens == 5000


@pytest.mark.parametrize("text", ["rounds = 120", "sync_interval = 8\nquorum = 6\nlearners = 6"])
def test_a_short_file_and_a_method_combine_in_python_as_on_the_command_line(text, tmp_path):
    file = tmp_path / "mine.toml"
    file.write_text(text)
    change = {"method": "diloco", "eval_every": 8}
    assert by_keywords(file, change) == by_flags(file, change)


@pytest.mark.parametrize("entry", [by_flags, by_keywords, by_set, by_form])
def test_another_corpus_leaves_the_values_that_a_continuation_did_not_inherit(entry, tmp_path):
    parent = tmp_path / "parent"
    parent.mkdir()
    (parent / "config.toml").write_text(to_toml(load("lab-4", lr=0.05, seq_len=16)))
    corpus = tmp_path / "corpus.txt"
    corpus.write_text("abc")
    file = tmp_path / "config.toml"
    file.write_text(to_toml(load("lab-4", model=parent, lr=0.01, seq_len=32)))  # the preset's own values

    config = entry(file, {"data.path": str(corpus)})
    assert (config.data.source, config.inner.learning_rate, config.model.seq_len) == ("path", 0.01, 32)


def test_a_swept_corpus_is_labelled_by_its_full_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    plan = plan_sweep({"data.path": ["a.txt", "b.txt"]}, seeds=1)
    assert plan.axes[0].labels == tuple(cell.config.data.path for cell in plan.cells)
    assert plan.axes[0].labels[0] == str(tmp_path.resolve() / "a.txt")


def test_the_origin_of_a_value_that_follows_a_flag_is_not_the_file(tmp_path):
    file = tmp_path / "config.toml"
    file.write_text(to_toml(load("lab-4")))
    origins = ConfigSources(toml=file, sets=["optimizer=sm3"]).list_origins()
    assert origins["model.numerics"] != origins["learners"] == str(file)
    assert ConfigSources("lab-4").list_origins({"learners": 2})["learners"] == origins["inner.optimizer"]


def test_naming_the_vision_model_again_counts_its_patches_again():
    assert load(model="vit").set(model="vit", model_patch=4).model.seq_len == 4
