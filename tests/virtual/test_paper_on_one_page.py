"""``decoupled_paper`` ends with the weights that ``docs/design/decoupled_diloco.py`` computes from its timing alone."""

import ast
import itertools
from pathlib import Path

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

import workbench as wb
from docs.design import decoupled_diloco

SOURCE = Path(decoupled_diloco.__file__).read_text(encoding="utf-8")
TOLERANCE = 1e-5
SHAPES = {"embedding": (6, 5), "kernel": (5, 4), "bias": (4,), "head": (4, 3), "offset": (3,)}
BATCH_SIZES = (8, 8, 4, 8)  # with equal batches, a weight of tokens could not be told from tokens x tokens / steps
SETTINGS = {
    "method": "decoupled_paper",
    "learners": 4,
    "fragments": 3,
    "sync_interval": 6,
    "rounds": 30,
    "outer_learning_rate": 0.7,
    "outer_momentum": 0.6,
    "inner.learning_rate": 0.02,
    "inner.warmup_steps": 5,
    "inner.decay_steps": 60,
    "virtual.jitter": 0.3,
    "virtual.slow": (1.0, 1.0, 1.6, 3.0),
    "virtual.far_s": (0.0, 0.05, 0.0, 0.0),
    "eval_every": 0,
}
KILL = {"kind": "kill", "learner": 1, "at_s": 1.5, "down_s": 0.5}

SCHEDULE = optax.warmup_cosine_decay_schedule(0.0, 0.02, warmup_steps=5, decay_steps=60, end_value=0.002)
ADAMW_DIRECTION = optax.chain(
    optax.clip_by_global_norm(1.0),
    optax.scale_by_adam(b1=0.9, b2=0.95),
    optax.add_decayed_weights(0.1, mask={name: len(shape) == 2 for name, shape in SHAPES.items()}),
)


def init(key):
    rng = np.random.default_rng(0)
    return {name: rng.standard_normal(shape, np.float32) / 2 for name, shape in SHAPES.items()}


def loss(params, batch):
    x, y = batch
    hidden = jnp.tanh(x @ params["embedding"] @ params["kernel"] + params["bias"])
    return jnp.mean((hidden @ params["head"] + params["offset"] - y) ** 2)


def network():
    return init, loss


def points(seed, learner, n):
    x = np.random.default_rng([learner + 1, n]).standard_normal((BATCH_SIZES[learner], 6), np.float32)
    return x, np.sin(x[:, :3] + x[:, 3:]) + np.float32(learner / 4)


@jax.jit
def inner_step(params, opt_state, batch, global_step):
    directions, opt_state = ADAMW_DIRECTION.update(jax.grad(loss)(params, batch), opt_state, params)
    return optax.apply_updates(params, optax.tree.scale(-SCHEDULE(global_step), directions)), opt_state


def iterate_batches(learner):
    for n in itertools.count(1):
        yield points(0, learner, n), BATCH_SIZES[learner]


def decode_flags(variable):
    meanings = dict(zip(variable.attrs["flag_values"], variable.attrs["flag_meanings"].split(), strict=True))
    return [meanings[code] for code in variable.values]


def read_timing(tape):
    """Return a tape's events as the page takes them: who did what in which order, and no counter, weight or value."""
    events = tape["events"]
    learner_of_process = tape["processes"]["learner"].values.tolist()
    included = dict(zip(tape["merges"]["round"].values, tape["merges"]["included"].values, strict=True))
    columns = [events[name].values.tolist() for name in ("learner", "peer", "fragment", "round")]
    rows = zip(decode_flags(events["kind"]), decode_flags(events["reason"]), *columns, strict=True)

    timing = []
    for kind, reason, m, peer, p, t in rows:
        match kind, reason:
            case "state_adopted", "initial":
                timing.append(("start", m))
            case "step_ended", _:
                timing.append(("step", m))
            case "fragment_captured", _:
                timing.append(("pull", m, p, t))
            case "merged", _:
                timing.append(("merge", t, np.flatnonzero(included[t]).tolist()))
            case "update_folded", _:
                timing.append(("fold", m, p, t))
            case "state_copied", _:
                timing.append(("donate", m, learner_of_process[peer]))
            case "state_adopted", "peer":
                timing.append(("recover", m, learner_of_process[peer]))
    return timing


def record_run(folder, seed, faults):
    """Return the timing and the final params of a run of the engine."""
    run = wb.train_virtual(SETTINGS | {"seed": seed}, folder / "run", model=network, data=points, faults=faults)
    return read_timing(run.tape), wb.load_weights(run).params


def largest_error(train, timing, expected):
    """Return the largest absolute difference between the params of ``train`` and the expected ones."""
    params = train(
        timing,
        params=init(None),
        opt_state=ADAMW_DIRECTION.init(init(None)),
        inner_step=inner_step,
        batches=[iterate_batches(learner) for learner in range(SETTINGS["learners"])],
        num_fragments=SETTINGS["fragments"],
        outer_learning_rate=SETTINGS["outer_learning_rate"],
        outer_momentum=SETTINGS["outer_momentum"],
    )
    return np.max([np.abs(params[name] - expected[name]).max() for name in SHAPES])


@pytest.fixture(scope="module")
def recorded(tmp_path_factory):
    return record_run(tmp_path_factory.mktemp("paper"), seed=0, faults=[KILL])


def test_the_page_computes_the_weights_of_a_run_with_stragglers_and_a_kill(recorded):
    timing, params = recorded
    merged_learners = [event[2] for event in timing if event[0] == "merge"]
    recovery = next(index for index, event in enumerate(timing) if event[:2] == ("recover", 1))

    assert {len(learners) for learners in merged_learners} >= {2, 3, 4}
    assert any(event[0] == "merge" and 1 in event[2] for event in timing[recovery:])
    assert timing.count(("step", 0)) > 2 * timing.count(("step", 3))
    assert largest_error(decoupled_diloco.train, timing, params) < TOLERANCE


DEVIATIONS = {
    "weight of tokens": ("self.tokens[p] * (self.tokens[p] / self.steps[p])", "self.tokens[p]"),
    "counters outlive a fold": ("self.steps[p] = 0\n        self.tokens[p] = 0", "pass"),
    "mean for all tensors": ('"embedding" in name', "True"),
    "RDA for the embedding": ('"embedding" in name', "False"),
    "unweighted norm": ("for v in outer_grads], weights=weights)", "for v in outer_grads])"),
    "direction of the mean": ("[normalize(v) for v in outer_grads]", "outer_grads"),
    "heavy ball": ("(delta + self.momentum * self.velocity[name])", "self.velocity[name]"),
    "blending fold": ("{name: global_params[name] for", "{name: (global_params[name] + self.params[name]) / 2 for"),
    "schedule by local steps": ("max(self.global_step, t)", "self.global_step"),
    "fresh opt_state after a kill": ("= donated[peer, m]", "= opt_state"),
    "smallest tensor first": ("-params[name].size", "params[name].size"),
}


@pytest.mark.parametrize("deviation", DEVIATIONS)
def test_a_planted_deviation_is_noticed(deviation, recorded):
    original, planted = DEVIATIONS[deviation]
    assert SOURCE.count(original) == 1
    page = {}
    exec(SOURCE.replace(original, planted), page)

    assert largest_error(page["train"], *recorded) > 100 * TOLERANCE


def test_the_page_imports_only_numpy():
    imports = [node for node in ast.walk(ast.parse(SOURCE)) if isinstance(node, ast.Import | ast.ImportFrom)]
    assert [ast.unparse(node) for node in imports] == ["import numpy as np"]
