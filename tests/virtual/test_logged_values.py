"""Every kind of part logs; the values reach the tape with their coordinates, and a replay checks them."""

import os
import sys

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

import workbench as wb
from workbench.algorithms import buffer_size
from workbench.algorithms.topologies.pairs import pairs
from workbench.analysis.reports import overview
from workbench.protocol.records import UNKNOWN_ALPHA, Kind, failure_of
from workbench.replay.machines import rerun_machines

ODD_NAME = "größe/<b>"
FAULTS = [
    {"kind": "kill", "learner": 1, "at_merge": 3, "down_s": 0.2},
    {"kind": "kill_syncer", "at_merge": 6, "down_s": 0.2},
]


def shift(name):
    """Return 1 for the value that a test wants a replay to compute differently."""
    return int(os.environ.get("SHIFTED_VALUE") == name)


def model():
    def loss(params, batch):
        losses = (batch["x"] @ params["a"] + params["b"].sum() - batch["domain"]) ** 2
        in_domain = jax.nn.one_hot(batch["domain"], 2)
        wb.log(again=losses.mean())
        return losses.mean(), {"total": losses @ in_domain, "count": in_domain.sum(0)}

    return lambda key: {"a": jax.random.normal(key, (4,)), "b": jnp.zeros(4)}, loss


def data(seed, learner, n):
    wb.log(drawn=n + shift("validation_drawn" if learner < 0 else "drawn"))
    x = np.random.default_rng([learner + 1, n]).standard_normal((8, 4), np.float32)
    return {"x": x, "domain": np.full(8, (n if learner < 0 else learner) % 2, np.int32)}


def optimizer(learning_rate):
    def update(grads, params):
        wb.log(grad={name: jnp.linalg.norm(grad) for name, grad in grads.items()})
        return optax.tree.scale(-learning_rate, grads)

    return optax.stateless(update)


def schedule(step):
    wb.log(scheduled=step)
    return 0.02


def merge(v, w, state, ctx):
    wb.log(round=ctx.round + shift("round"), **{ODD_NAME: [np.nan, np.inf]})
    wb.log(delta={name: np.linalg.norm(delta) for name, delta in ctx.unflatten(w @ v).items()})
    return w @ v


def outer(theta, delta, state):
    wb.log(outer_norm=np.linalg.norm(delta))
    return theta - delta


def correct(v, state, ctx):
    wb.log(corrected=ctx.learners[ctx.index])
    return v


def codec():
    def encode(v, state, ctx):
        wb.log(encoded=ctx.learner + shift("encoded"))
        return v.tobytes()

    def decode(data, size):
        wb.log(decoded=size)
        return np.frombuffer(data, np.float32)

    return encode, decode


def weights(steps, tokens, age, ctx):
    wb.log(weighed=ctx.learner + shift("weighed"))
    return tokens


def trigger():
    def summarize(drift, ctx):
        wb.log(summarized=ctx.learner)
        return 1.0

    def should_merge(summaries, ctx, state=0):
        wb.log(asked=state)
        return state != 1, state + 1

    return summarize, should_merge


def topology(ctx):
    wb.log(exchanged=ctx.fragment)
    return pairs(ctx)


def fold(local, update, ctx):
    wb.log(folded=ctx.fragment + shift("folded"), delay=-1 if ctx.sent is None else ctx.delay)
    return update


def policy(ctx):
    if ctx.last_merge is not None:
        wb.log(seen=ctx.logged["round"])
    return {}


def small(**settings):
    sizes = {"learners": 2, "rounds": 12, "fragments": 2, "sync_interval": 4, "eval_every": 4, "eval_batches": 2}
    inner = {
        "inner.optimizer": optimizer,
        "inner.lr_schedule": schedule,
        "inner.gradient_accumulation_steps": 2,
        "inner.max_grad_norm": 0.0,
    }
    return wb.RunConfig().set({"model": model, "data": data, **sizes, **inner, **settings})


def all_parts():
    in_machine = {"weights": weights, "trigger": trigger, "work": policy}
    return small(merge=merge, outer=outer, correct=correct, codec=codec, fold=fold, **in_machine, checkpoint_every=4)


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    return wb.train_virtual(all_parts(), out=tmp_path_factory.mktemp("logged") / "run", faults=FAULTS)


def test_values_of_merges_have_the_coordinates_of_merges(run):
    logged = run.tape.wb.logged(per="merge")
    merges = run.tape["merges"]
    assert not logged.attrs
    for name in ("event", "round", "fragment", "time_s", "tokens_processed"):
        np.testing.assert_allclose(logged[name], merges[name])
    np.testing.assert_array_equal(logged["round_"], merges["round"])
    np.testing.assert_array_equal(logged[ODD_NAME], [[np.nan, np.inf]] * run.merges)
    np.testing.assert_allclose(logged["outer_norm"], merges["norm"], rtol=1e-5)
    np.testing.assert_array_equal(logged["delta"].sum("tensor"), logged["outer_norm"])


def test_values_of_steps_are_means_over_micro_batches(run):
    logged = run.tape.wb.logged(per="step")
    steps = run.tape["steps"]
    np.testing.assert_allclose(logged["again"], steps["loss"], rtol=1e-6)
    np.testing.assert_array_equal(logged["drawn"], 2 * logged["step"] - 0.5)
    np.testing.assert_array_equal(logged["scheduled"], steps["g"])
    np.testing.assert_allclose(np.linalg.norm(logged["grad"], axis=1), steps["grad_norm"], rtol=1e-5)
    assert (logged["count"].sel(learner=1) == [0, 8]).all()


@pytest.mark.parametrize(
    ("name", "per", "coordinate"),
    [
        ("corrected", "contribution", "learner"),
        ("encoded", "contribution", "learner"),
        ("weighed", "contribution", "learner"),
        ("summarized", "step", "learner"),
        ("folded", "fold", "fragment"),
        ("seen", "merge", "round"),
    ],
)
def test_a_value_is_in_the_row_of_its_call(run, name, per, coordinate):
    logged = run.tape.wb.logged(name)
    assert set(logged["per"].values) == {per}
    assert logged.sizes["row"] >= run.merges
    np.testing.assert_array_equal(logged[name], logged[coordinate])


def test_every_fold_has_its_values_or_is_counted_as_missing(tmp_path):
    after_a_fold = [{"kind": "kill", "learner": 1, "at_s": 0.75, "down_s": 0.2}]
    run = wb.train_virtual(small(fold=fold, sync_interval=2, overlap=1), tmp_path / "run", after_a_fold)
    logged = run.tape.wb.logged("delay")
    records = list(run.tape.wb.records())
    folds = [r for r in records if r.kind == Kind.UPDATE_FOLDED and r.value == UNKNOWN_ALPHA]
    assert logged.sizes["row"] + logged.attrs["missing_folds"] == len(folds)
    references = np.array([records[event].detail["reference"] for event in logged["event"].values])
    np.testing.assert_array_equal(logged["delay"], np.where(references < 0, -1, logged["step"] - references))


def test_a_trigger_sees_losses_and_logged_values_over_a_restart(tmp_path):
    def by_loss(ctx):
        wb.log(loss=ctx.loss, seen=ctx.logged["again"])
        return ctx.loss > 0

    run = wb.train_virtual(small(trigger=by_loss, learners=1), tmp_path / "run", FAULTS[1:])
    logged = run.tape.wb.logged(per="round")
    assert set(logged["loss"].values) <= set(run.tape["steps"]["loss"].values.tolist())
    np.testing.assert_allclose(logged["seen"], logged["loss"], rtol=1e-6)
    assert rerun_machines(run.path).equal


def test_a_policy_is_held_to_the_memory_of_the_machine_that_trained(tmp_path, monkeypatch):
    config = small(learners=4, work=lambda ctx: {"max_staleness": 1 + ctx.merges // 4}, checkpoint_every=4)
    with monkeypatch.context() as patch:
        patch.setattr(buffer_size, "physical_memory", lambda: buffer_size.buffer_bytes(2, learners=4, params=8))
        with pytest.warns(wb.PartFailedWarning, match="max_staleness"):
            run = wb.train_virtual(config, tmp_path / "run", FAULTS)
    records = list(run.tape.wb.records())
    assert [r.detail["values"] for r in records if r.kind == Kind.SETTING_CHANGED][-1] == {"max_staleness": 2}
    assert len(list(filter(failure_of, records))) == 1
    assert rerun_machines(run.path).equal


def test_the_work_that_a_custom_fold_may_keep_is_not_called_lost(tmp_path):
    config = small(**{"virtual.delay_s": 0.12})
    runs = [wb.train_virtual(config, tmp_path / name, fold=rule) for name, rule in (("a", fold), ("b", "overwrite"))]
    rows = [overview(run.tape)["incidents"]["lost_work"] for run in runs]
    assert [{row.get("has_custom_fold") for row in of_run} for of_run in rows] == [{True}, {None}]
    assert "custom_fold" in dict(wb.verdict(wb.open_runs(runs).drop_vars("run"), "merged_share").caveats)


def test_a_custom_fold_is_compared_with_a_built_in_one_under_a_caveat(tmp_path):
    custom, corrected, blended = (
        wb.train_virtual(small(), tmp_path / str(number), fold=rule)
        for number, rule in enumerate((fold, "delay_corrected", "blend"))
    )
    assert "fold_counts" in dict(wb.verdict(wb.open_runs([custom, corrected])).caveats)
    assert "fold_counts" not in dict(wb.verdict(wb.open_runs([custom, blended])).caveats)
    assert "fold_counts" in dict(wb.what_if(corrected, fold=fold, out=tmp_path / "what-if").caveats)
    assert "fold_counts" in dict(wb.effect(corrected, fold=fold, pairs=0).caveats)


def test_a_state_may_have_the_learners_of_the_context_as_keys(tmp_path):
    def counting(v, w, ctx, state):
        counts = state or {}
        counts |= {learner: counts.get(learner, 0) + 1 for learner in ctx.learners}
        wb.log(counts=counts)
        return w @ v, counts

    tape = wb.train_virtual(small(merge=counting), tmp_path / "run").tape
    assert tape.wb.logged("counts")["counts"][-2:].sum() == tape["merges"]["included"].sum()


def test_every_decision_of_the_trigger_has_a_row(run):
    asked = run.tape.wb.logged(per="round")["asked"]
    for fragment in (0, 1):
        counts = np.unique(asked.sel(fragment=fragment))
        assert counts.tolist() == list(range(len(counts))) and len(counts) > 3


def test_the_validation_loss_by_domain_is_that_of_the_weights(run):
    evals = run.tape.wb.logged(per="eval")
    for name in ("merges", "time_s", "tokens_processed"):
        np.testing.assert_array_equal(evals[name], run.tape.wb.validation_curve()[name])
    params = wb.replay(run.path).weights()
    expected = [model()[1](params, data(0, -1, n))[0] for n in (2, 1)]
    np.testing.assert_allclose((evals["validation_total"] / evals["validation_count"].values)[-1], expected, rtol=1e-5)


def test_the_run_replays_from_its_start_and_from_a_checkpoint(run):
    wb.replay(run.path).verify()
    assert wb.replay(run.path, since=8).bit_exact
    assert rerun_machines(run.path).equal


@pytest.mark.parametrize("name", ["round", "drawn", "folded", "validation_drawn"])
def test_a_replay_finds_another_value(run, name, monkeypatch):
    monkeypatch.setenv("SHIFTED_VALUE", name)
    assert repr(name) in wb.replay(run.path).first_difference


def test_a_what_if_from_a_checkpoint_keeps_the_values_of_earlier_folds(tmp_path):
    config = all_parts().set(work="fixed", trigger="always", weights="tokens")
    parent = wb.train_virtual(config, out=tmp_path / "parent", faults=FAULTS)
    wb.what_if(parent.path, {"weights": weights}, from_round=20, out=tmp_path / "child")
    assert (
        wb.open_tape(tmp_path / "child")
        .wb.logged("folded")["folded"]
        .variable.equals(parent.tape.wb.logged("folded")["folded"].variable)
    )
    wb.replay(tmp_path / "child").verify()


def careless(v, w, state, ctx):
    wb.log(text="high", good=1)
    wb.log(growing=np.ones(ctx.version))
    return w @ v


def test_each_bad_line_has_one_warning_and_the_tape_is_whole(tmp_path, caplog):
    run = wb.train_virtual(small(merge=careless), out=tmp_path / "run")
    warnings = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    logged = run.tape.wb.logged("good")
    lines = [f"careless, line {careless.__code__.co_firstlineno + offset}" for offset in (1, 2)]
    assert [warning.partition(":")[0] for warning in warnings] == lines
    assert logged.attrs["refused"] == warnings
    assert logged["good"].sum() == run.merges == 12
    with pytest.raises(wb.ConfigError):
        run.tape.wb.logged("text")


def test_a_topology_logs_with_its_merge(tmp_path):
    run = wb.train_virtual(small(method="noloco", topology=topology), out=tmp_path / "run")
    np.testing.assert_array_equal(run.tape.wb.logged("exchanged")["exchanged"], run.tape["merges"]["fragment"])


def failing(v, w, ctx):
    wb.log(tried=ctx.round)
    return w @ v * (np.nan if ctx.round == 4 else 1)


def test_a_skipped_merge_keeps_its_values(tmp_path):
    with pytest.warns(wb.PartFailedWarning, match="not finite"):
        run = wb.train_virtual(small(merge=failing), out=tmp_path / "run")
    assert run.tape.wb.logged(per="round")["tried"].values.tolist() == [4]


SCRIPT = """
import numpy as np, time, workbench_loop as wl
params = {"w": np.ones(4, np.float32)}
evaluate = lambda params: {"loss": params["w"][0], "twice": 2 * params["w"][0], "clock": time.time(), "top": np.inf}
learner = wl.join(params, evaluate=evaluate)
for _ in learner.steps(8):
    params["w"] *= 0.9
    learner.step(np.random.rand(), 1, n=learner.n, low=-np.inf)
"""


def test_the_metrics_of_a_script_are_logged(tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    command = [sys.executable, str(tmp_path / "train.py")]
    run = wb.train_virtual(script=command, out=tmp_path / "run", learners=1, fragments=1, sync_interval=4)
    evals = run.tape.wb.logged(per="eval")
    steps = run.tape.wb.logged(per="step")
    np.testing.assert_array_equal(evals["validation_twice"], 2 * run.tape["evals"]["loss"])
    np.testing.assert_array_equal(steps["n"], steps["step"])
    assert evals["validation_top"].min() == -steps["low"].max() == np.inf
    wb.replay(run.path).verify()


def test_only_a_new_custom_model_changes_the_numerics():
    stored = small(**{"model.numerics": 2})
    built_in = small().set({"model.custom": "", "inner.optimizer": "adamw"})
    configs = [small(), stored, stored.set(seed=1), built_in]
    assert [config.model.numerics for config in configs] == [6, 2, 2, 2]
