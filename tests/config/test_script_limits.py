"""Settings, methods and faults that cannot act on a training script are refused before it starts."""

import pytest

import workbench as wb
from workbench.cli.main import main
from workbench.config import ConfigError, RunConfig, ScriptConfig, load, to_toml
from workbench.config.methods import METHODS
from workbench.config.script_limits import check_abilities, check_changes
from workbench.faults.chaos import parse_chaos
from workbench.faults.plan import estimate_run_s
from workbench.protocol.settings import fixed_settings_of, settings_book_of
from workbench.replay.what_if.changes import resolve_changes
from workbench.run_plan import plan_run
from workbench.sweeps.planning import plan_sweep

SCRIPT = ["never-started"]
NEED_OUR_STEP = {"data_parallel", "elastic_data_parallel", "demo", "muloco", "adloco", "salf", "adel_fl", "ravnest"}


def refused_key(function, *args, **kwargs):
    with pytest.raises(ConfigError) as refusal:
        function(*args, **kwargs)
    assert refusal.value.code == "conflict"
    return refusal.value.key


@pytest.mark.parametrize("method", METHODS)
def test_a_method_trains_a_script_unless_it_needs_the_built_in_step(method):
    if method in NEED_OUR_STEP:
        assert refused_key(load, script=SCRIPT, method=method) == "method"
        assert refused_key(load(method=method).set, script=SCRIPT) == "method"
        assert refused_key(resolve_changes, load(script=SCRIPT), {"method": method}) == "method"
    else:
        assert load(script=SCRIPT, method=method).method == method
        assert load(script=SCRIPT).set(method=method).inner.learning_rate == 1.0


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("model.width", 64),
        ("data.source", "workbench_manual"),
        ("inner.batch_size", 2),
        ("inner.optimizer", "muon"),
        ("inner.decay_steps", 10),
        ("global_batch", 64),
        ("until.epochs", 1),
        ("eval_batches", 2),
        ("work", "deadline"),
    ],
)
def test_a_setting_that_a_script_ignores_is_refused(key, value):
    assert refused_key(load, script=SCRIPT, **{key: value}) == key
    assert refused_key(load(script=SCRIPT).set, {key: value}) == key
    assert refused_key(plan_sweep, {key: [value]}, script=SCRIPT) == key


def test_a_typed_default_is_refused_too(tmp_path):
    batch = RunConfig().inner.batch_size
    (tmp_path / "c.toml").write_text(f"inner.batch_size = {batch}")
    assert refused_key(load, sets=[f"inner.batch_size={batch}"], script=SCRIPT) == "inner.batch_size"
    assert refused_key(load, toml=tmp_path / "c.toml", script=SCRIPT) == "inner.batch_size"
    assert (
        refused_key(wb.launch, load(script=SCRIPT), tmp_path / "run", **{"inner.batch_size": batch})
        == "inner.batch_size"
    )


def test_a_stored_config_of_the_built_in_trainer_serves_a_script(tmp_path):
    (tmp_path / "c.toml").write_text(to_toml(RunConfig(learners=3)))
    assert load(toml=tmp_path / "c.toml", script=SCRIPT) == load(learners=3, script=SCRIPT)


@pytest.mark.parametrize(
    "flags",
    [["--model", "moe"], ["--data", "digits"], ["--until", "epochs=1"], ["--preset", "storm"], ["--mesh", "data=2"]],
)
def test_the_command_line_refuses_before_it_makes_a_folder(flags, tmp_path, capsys):
    assert main(["train", "--out", str(tmp_path / "run"), *flags, "--", *SCRIPT]) == 2
    assert "training script" in capsys.readouterr().err and not (tmp_path / "run").exists()


def test_a_budget_sets_no_schedule():
    config = load(script=SCRIPT)
    assert config.ending_at(tokens=1e6).inner == config.inner == resolve_changes(config, {"rounds": 400}).config.inner
    assert estimate_run_s(config.ending_at(seconds=30)) == 30
    assert refused_key(estimate_run_s, config.ending_at(tokens=1e6)) == "until.tokens"


@pytest.mark.parametrize(
    "change", [{"inner.batch_size": 2}, {"inner.gradient_accumulation_steps": 2}, {"global_batch": 64}], ids=str
)
def test_a_live_change_or_a_what_if_of_the_batch_is_refused(change):
    config = load(script=SCRIPT)
    assert refused_key(settings_book_of(config).apply, change, fixed_settings_of(config)) in change
    assert refused_key(resolve_changes, config, change) in change


def test_a_learning_rate_in_place_of_the_factor_is_refused():
    able = dict.fromkeys(["evaluates", "reads_rate_scale"], True)
    for config in (load(script=SCRIPT, **{"inner.learning_rate": 3e-4}), RunConfig(script=ScriptConfig(("python",)))):
        assert refused_key(check_abilities, config, **able) == "inner.learning_rate"
    for factor in (0.0, 0.01):
        check_abilities(load(script=SCRIPT, **{"inner.learning_rate": factor}), **able)


def test_the_rate_and_a_loss_budget_need_a_script_that_has_them():
    config = load(script=SCRIPT, **{"inner.learning_rate": 0.5, "until.loss": 1.0})
    able = dict.fromkeys(["evaluates", "reads_rate_scale"], True)
    check_abilities(config, **able)
    check_changes({"script": able}, ["inner.learning_rate"])
    assert refused_key(check_abilities, config, **able | {"evaluates": False}) == "until.loss"
    assert refused_key(check_abilities, config, **able | {"reads_rate_scale": False}) == "inner.learning_rate"
    assert (
        refused_key(check_changes, {"script": {"reads_rate_scale": False}}, ["inner.learning_rate"])
        == "inner.learning_rate"
    )


def test_faults_inside_the_step_are_refused():
    config = load(script=SCRIPT)
    at = {"learner": 0, "at_s": 1}
    assert len(plan_run(config, "real", [{"kind": "nan", "part": "weights", **at}]).faults.faults) == 1
    for part in ("gradient", "moments"):
        assert refused_key(plan_run, config, "real", [{"kind": "nan", "part": part, **at}]) == "part"
    assert refused_key(plan_run, config, "virtual", [{"kind": "shrink", **at}]) == "kind"
    assert refused_key(parse_chaos, "mtbi=1e6s,kinds=shrink", config, 1.0) == "kind"


def test_only_named_keys_are_tuned():
    assert refused_key(plan_sweep, {"merge": ["mean"]}, script=SCRIPT, tune=True) == "tune"
    assert plan_sweep({"merge": ["mean"]}, script=SCRIPT, tune=["outer_learning_rate"]).searches


def test_the_built_in_trainer_cannot_start_from_a_script_run(tmp_path):
    (tmp_path / "config.toml").write_text(to_toml(load(script=SCRIPT)))
    assert refused_key(load, model=tmp_path) == "model.pretrained"
