"""The contract of a budget: whatever the method, speeds, fault, data and spelling, equal budgets are equal.

- The tokens are within a step of each learner of the budget.
- The learning rate schedule ends in the last tenth of the run.
- The work of the learners that are left at the end has been merged.
- The baseline has its run's tokens.
"""

import random
from pathlib import Path
from typing import NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

import workbench as wb
from tests.engine.real_runs import PATIENT, TINY
from workbench.engine.run_files import read_config
from workbench.protocol.records import Kind, learner_of
from workbench.replay.machines import rerun_machines
from workbench.virtual.resume import resume_virtual

LEARNERS = 3
BATCH = TINY["inner.batch_size"]
PEAK = 0.01
WARMUP = 4
VOCAB = 16
EXAMPLES = 400
HOLDOUT_EVERY = 10
STEP_S = 0.1

_rng = np.random.default_rng(0)
IMAGES = (_rng.standard_normal((EXAMPLES, 4, 4)).astype(np.float32), _rng.integers(0, 3, EXAMPLES, np.int32))
PADDED = {
    "input_ids": _rng.integers(0, VOCAB, (EXAMPLES, 24), np.int32),
    "loss_mask": (np.arange(24) < _rng.integers(4, 25, (EXAMPLES, 1))).astype(np.float32),
}


def classifier():
    def init(key):
        return {"kernel": jax.random.normal(key, (16, 3)) / 4, "bias": jnp.zeros(3)}

    def loss(params, batch):
        images, labels = batch
        logits = images.reshape(-1, 16) @ params["kernel"] + params["bias"]
        return optax.softmax_cross_entropy_with_integer_labels(logits, labels).mean()

    return init, loss


def bigram():
    def init(key):
        return {"table": jax.random.normal(key, (VOCAB, VOCAB)) / 4, "bias": jnp.zeros(VOCAB)}

    def loss(params, batch):
        ids = batch["input_ids"] if isinstance(batch, dict) else batch
        logits = params["table"][ids[:, :-1]] + params["bias"]
        losses = optax.softmax_cross_entropy_with_integer_labels(logits, ids[:, 1:])
        mask = batch["loss_mask"][:, 1:] if isinstance(batch, dict) else jnp.ones_like(losses)
        return (losses * mask).sum() / mask.sum()

    return init, loss


def long_sequences(seed, learner, n):
    return np.random.default_rng([seed, learner + 1, n]).integers(0, VOCAB, (BATCH, 257), np.int32)


class Data(NamedTuple):
    settings: dict
    example_tokens: float  # on average
    has_length: bool = False


IN_MEMORY = {"data.holdout_every": HOLDOUT_EVERY, "inner.batch_size": BATCH}
DATA = {
    "built-in": Data({**TINY, "data.source": "workbench_manual"}, TINY["model.seq_len"]),
    "images": Data({"model": classifier, "data": IMAGES, **IN_MEMORY}, 1, has_length=True),
    "long": Data({"model": bigram, "data": long_sequences, "inner.batch_size": BATCH}, 256),
    "padded": Data({"model": bigram, "data": PADDED, **IN_MEMORY}, PADDED["loss_mask"].sum(1).mean(), has_length=True),
}
SPELLINGS = ("keyword", "dotted", "table", "ending_at", "epochs", "total_steps")
PASSING_FAULTS = (
    None,
    {"kind": "kill", "learner": 1, "down_s": 0.7},
    {"kind": "stall", "learner": 0, "for_s": 1.0},
    {"kind": "slow", "learner": 2, "for_s": 2.0, "factor": 4},
    {"kind": "cut", "learner": 1, "for_s": 0.5},
    {"kind": "kill_syncer", "down_s": 0.3},
)
LASTING_FAULTS = ({"kind": "kill", "learner": 1, "down_s": 0}, {"kind": "cut", "learner": 1, "for_s": 0})
"""Faults with which only a run can go on whose quorum needs not every learner."""
FAMILIES = ("decoupled", "diloco", "async_local_sgd", "elastic_data_parallel", "streaming_diloco", "fedbuff")


class Draw(NamedTuple):
    config: wb.RunConfig  # without its length
    data: Data
    spelling: str
    steps: int  # of all learners together, that the budget is meant to allow
    faults: list
    is_resumed: bool

    @property
    def tokens(self):
        return round(self.steps * LEARNERS * BATCH * self.data.example_tokens)


def draw(seed):
    """Return a run. Methods, data and spellings take turns, so that a few seeds have most of them."""
    rng = random.Random(seed)
    method = FAMILIES[seed]
    data = list(DATA.values())[seed % len(DATA)]
    spelling = SPELLINGS[(seed + 3) % len(SPELLINGS)]
    if spelling == "epochs" and not data.has_length:
        spelling = "keyword"

    settings = {
        "learners": LEARNERS,
        "fragments": 2,
        "overlap": 1,
        "sync_interval": rng.choice((4, 12, 32)),
        "eval_every": 0,
        "seed": seed,
        "virtual.step_s": STEP_S,
        "virtual.slow": rng.choice(((1, 1, 1), (1, 3, 3), (1, 1.3, 5))),
    }
    schedule = {"learning_rate": PEAK, "warmup_steps": WARMUP, "lr_schedule": "cosine", "min_lr_ratio": 0.1}
    config = wb.RunConfig().set({**settings, **data.settings}).set(method=method).set(inner=schedule)

    steps = rng.randint(90, 130)
    faults = PASSING_FAULTS if config.quorum > 1 else PASSING_FAULTS + LASTING_FAULTS
    fault = rng.choice(faults) if config.learners > 1 else None
    tables = [] if fault is None else [{**fault, "at_s": round(rng.uniform(0.1, 0.5) * steps * STEP_S, 2)}]
    return Draw(config, data, spelling, steps, tables, is_resumed=seed % 4 == 2 and spelling != "total_steps")


def train(drawn, out):
    """Train with the budget in the spelling that was drawn; return the run's folder."""
    config = drawn.config
    if drawn.spelling == "total_steps":
        results = wb.sweep(config=config, seeds=[config.seed], out=out, total_steps=drawn.steps, faults=drawn.faults)
        return results["run"].item()

    epochs = drawn.steps * LEARNERS * BATCH / (EXAMPLES - EXAMPLES // HOLDOUT_EVERY)
    if drawn.spelling == "ending_at":
        config = config.ending_at(tokens=drawn.tokens)
    settings = {
        "keyword": {"until_tokens": drawn.tokens},
        "dotted": {"until.tokens": drawn.tokens},
        "table": {"until": {"tokens": drawn.tokens}},
        "epochs": {"until_epochs": epochs},
    }.get(drawn.spelling, {})
    if drawn.is_resumed:
        settings["checkpoint_every"] = 1 + drawn.steps * config.fragments // config.sync_interval // 3
    return wb.train_virtual(config, out, drawn.faults, **settings).path


def kept_steps(tape):
    """Return the records of the steps that no resume has rolled back, in the order of their ends."""
    steps = []
    for record in tape.wb.records():
        if record.kind == Kind.STEP_ENDED:
            steps.append(record)
        elif record.kind == Kind.SYNCER_STARTED and "cut" in record.detail:
            last_kept = {int(learner): step for learner, step in record.detail["cut"]["steps"].items()}
            steps = [step for step in steps if step.step <= last_kept.get(learner_of(step.process), 0)]
    return sorted(steps, key=lambda step: step.time_ns)


def assert_schedule_ends_in_last_tenth(steps):
    tokens = np.cumsum([step.tokens for step in steps])
    rates = np.array([step.detail["measures"]["learning_rate"] for step in steps]) / PEAK
    in_last_tenth = tokens > 0.9 * tokens[-1]
    after_warmup = tokens > 0.5 * tokens[-1]
    assert rates[after_warmup & ~in_last_tenth].min() > 0.1001  # the final rate is 0.1
    assert rates[in_last_tenth].min() < 0.125  # a cosine has this rate with a tenth of its length to go


def assert_contract(run, tokens, tolerance=0.0):
    """Check a run whose budget is ``tokens``; a budget in steps or epochs may differ by the share ``tolerance``."""
    tape = wb.open_tape(run)
    config = read_config(Path(run))
    assert config.until.tokens == pytest.approx(tokens, rel=tolerance)

    steps = kept_steps(tape)
    spent = sum(step.tokens for step in steps)
    joint_step = config.learners * max(step.tokens for step in steps)
    assert abs(spent - config.until.tokens) <= joint_step
    assert_schedule_ends_in_last_tenth(steps)
    return spent


def assert_work_is_merged(run, absent):
    """Check that each learner's last step is in a merge of every fragment, unless a fold has overwritten it."""
    records = wb.open_tape(run).wb.records()
    last_steps = {learner_of(step.process): step.step for step in records if step.kind == Kind.STEP_ENDED}
    settled = set()
    for record in records:
        if record.kind == Kind.MERGED:
            captured = zip(record.detail["learners"], record.detail["steps_captured"], strict=True)
            settled |= {(learner, record.fragment, step) for learner, step in captured}
        elif record.kind == Kind.UPDATE_FOLDED:
            settled.add((learner_of(record.process), record.fragment, record.step))

    fragments = range(read_config(Path(run)).fragments)
    expected = {(learner, p, step) for learner, step in last_steps.items() if learner not in absent for p in fragments}
    assert expected - settled == set()


@pytest.mark.usefixtures("one_worker")
@pytest.mark.parametrize("seed", range(len(FAMILIES)))
def test_equal_budgets_are_equal(seed, tmp_path):
    drawn = draw(seed)
    run = train(drawn, tmp_path / "run")
    if drawn.is_resumed:
        resume_virtual(run, checkpoint=1, trust=True)
        assert wb.replay(run, trust=True).report.bit_exact
    assert rerun_machines(run).equal

    # The examples that a sweep counts, and those that are held out, are a sample of unequal lengths.
    is_sampled = drawn.data is DATA["padded"] and drawn.spelling in ("epochs", "total_steps")
    spent = assert_contract(run, drawn.tokens, tolerance=0.05 if is_sampled else 1e-3)
    absent = {fault["learner"] for fault in drawn.faults if 0 in (fault.get("down_s"), fault.get("for_s"))}
    assert_work_is_merged(run, absent)

    baseline = wb.train_virtual(wb.baseline(run), tmp_path / "baseline", trust=True)
    baseline_steps = kept_steps(baseline.tape)
    assert abs(sum(step.tokens for step in baseline_steps) - spent) <= max(step.tokens for step in baseline_steps)
    assert_schedule_ends_in_last_tenth(baseline_steps)


@pytest.mark.usefixtures("real_processes")
def test_equal_budgets_are_equal_in_real_processes(tmp_path):
    drawn = draw(0)
    straggler = [{"kind": "slow", "learner": 1, "at_s": 0, "for_s": 0, "factor": 3}]
    with wb.launch(drawn.config.set(PATIENT), tmp_path / "run", faults=straggler, until_tokens=drawn.tokens) as run:
        run.wait()
    assert_contract(tmp_path / "run", drawn.tokens)
    assert_work_is_merged(tmp_path / "run", absent=())
    assert wb.replay(tmp_path / "run").report.bit_exact


def slope():
    return (lambda key: {"w": jnp.zeros(1)}), (lambda params, batch: params["w"].sum() + 0 * batch.sum())


def test_a_schedule_inside_a_custom_optimizer_follows_the_spent_share(tmp_path):
    """Every gradient is 1, so the loss after a step has fallen by the step's learning rate."""
    steps = 60
    settings = {"learners": 3, "fragments": 1, "sync_interval": 1000, "eval_every": 0, "virtual.slow": (1, 3, 3)}
    inner = {"optimizer": optax.sgd(optax.linear_schedule(1.0, 0.0, steps)), "max_grad_norm": 0, "batch_size": BATCH}
    tokens = steps * LEARNERS * BATCH * 256
    run = wb.train_virtual(
        out=tmp_path / "run", model=slope, data=long_sequences, inner=inner, until_tokens=tokens, **settings
    )

    fastest = [step for step in kept_steps(run.tape) if learner_of(step.process) == 0][1:]  # a fold undoes the first
    rates = -np.diff([step.value for step in fastest])
    assert len(fastest) > 1.5 * steps
    assert rates == pytest.approx(np.linspace(1.0, 0.0, len(rates)), abs=0.06)
