"""DeMo, SparseLoCo and MuLoCo over 20 rounds, beside float64 numpy versions of their published formulas."""

import numpy as np
import pytest

import workbench as wb

LEARNERS = 3
ROUNDS = 20
PERIOD = 2
LEARNING_RATE = 0.02
SIDE = 4
K = 3
W0 = np.random.default_rng(0).normal(size=(8, 12)).astype(np.float32)


def linear():
    def init(key):
        return {"kernel": np.random.default_rng(0).normal(size=(8, 12)).astype(np.float32)}

    def loss(params, batch):
        x, y = batch
        return ((x @ params["kernel"] - y) ** 2).mean()

    return init, loss


def points(seed, learner, n):
    rng = np.random.default_rng([seed, learner + 1, n])
    return rng.standard_normal((16, 8), np.float32), rng.standard_normal((16, 12), np.float32)


def grad(w, learner, n):
    x, y = points(0, learner, n)
    return 2 * x.T @ (x @ w - y) / y.size


def trained(out, method, **settings):
    plain = {
        "inner.learning_rate": LEARNING_RATE,
        "inner.lr_schedule": "constant",
        "inner.warmup_steps": 0,
        "inner.max_grad_norm": 0.0,
    }
    config = wb.RunConfig().set(learners=LEARNERS, sync_interval=PERIOD, fragments=1, overlap=0, eval_every=0, **plain)
    config = config.set(method=method).set(rounds=ROUNDS, **settings)
    run = wb.train_virtual(config, out, model=linear, data=points)
    return wb.load_weights(run.path).params["kernel"]


def blocks():
    return [np.s_[row : row + SIDE, column : column + SIDE] for row in (0, 4) for column in (0, 4, 8)]


def is_top_k(block):
    return np.abs(block) >= np.sort(np.abs(block), axis=None)[-K]


def test_demo_matches_its_published_formula(tmp_path):
    n = np.arange(SIDE)
    dct = np.sqrt((2 - (n[:, None] == 0)) / SIDE) * np.cos(np.pi * n[:, None] * (2 * n + 1) / (2 * SIDE))
    w = W0.astype(float)
    momenta = np.zeros((LEARNERS, 8, 12))
    for step in range(1, ROUNDS + 1):
        momenta = 0.999 * momenta + LEARNING_RATE * np.array([grad(w, m, step) for m in range(LEARNERS)])
        for block in blocks():
            sums, senders = np.zeros((2, SIDE, SIDE))
            for momentum in momenta:
                coefficients = dct @ momentum[block] @ dct.T
                is_sent = is_top_k(coefficients)
                momentum[block] -= dct.T @ (is_sent * coefficients) @ dct
                sums = sums + is_sent * coefficients
                senders = senders + is_sent
            w[block] -= LEARNING_RATE * np.sign(dct.T @ (sums / np.maximum(senders, 1)) @ dct)
    parts = {"codec": f"dct_topk(k={K}, chunk={SIDE})", "merge": f"sender_mean(chunk={SIDE})"}
    assert trained(tmp_path / "demo", "demo", **parts) == pytest.approx(w, abs=1e-5)
    over_all = trained(tmp_path / "mean", "demo", **parts | {"merge": "mean"})
    assert np.abs(over_all - w).max() > LEARNING_RATE


def test_scaling_at_the_learner_leaves_the_step_of_any_optimiser_as_it_is(tmp_path):
    warming_up = {"inner.lr_schedule": "cosine", "inner.warmup_steps": 3, "inner.optimizer": "sgd"}
    at_syncer, at_learner = (
        trained(tmp_path / place, "elastic_data_parallel", **warming_up, **{"inner.scale_at": place})
        for place in ("syncer", "learner")
    )
    assert np.abs(at_syncer - W0).max() > 0.01
    assert at_learner == pytest.approx(at_syncer, abs=1e-6)


def test_chunk_topk_with_the_mean_matches_its_formula(tmp_path):
    w = W0.astype(float)
    residuals = np.zeros((LEARNERS, 8, 12))
    for first_step in range(1, PERIOD * ROUNDS, PERIOD):
        messages = np.zeros_like(residuals)
        for m in range(LEARNERS):
            local = w.copy()
            for step in range(first_step, first_step + PERIOD):
                local -= LEARNING_RATE * grad(local, m, step)
            residuals[m] = 0.95 * residuals[m] + w - local
            is_sent = np.zeros(w.shape, bool)
            for block in blocks():
                is_sent[block] = is_top_k(residuals[m][block])
            values = residuals[m][is_sent]
            bins = np.clip(np.floor((values - values.mean()) / (1.5 * values.std())), -2, 1)
            messages[m][is_sent] = [values[bins == own].mean() for own in bins]
        residuals -= messages
        w -= messages.mean(axis=0)
    settings = {"codec": f"chunk_topk(k={K}, chunk={SIDE})", "merge": "mean", "inner.optimizer": "sgd"}
    assert trained(tmp_path / "run", "sparseloco", **settings) == pytest.approx(w, abs=1e-5)


def orthogonalized(matrix):
    x = matrix / np.linalg.norm(matrix)
    for _ in range(5):
        gram = x @ x.T
        x = 3.4445 * x + (-4.7750 * gram + 2.0315 * gram @ gram) @ x
    return x


def test_muloco_matches_its_published_formula(tmp_path):
    w = W0.astype(float)
    outer_momentum = 0.0
    momenta, residuals = np.zeros((2, LEARNERS, 8, 12))
    for first_step in range(1, PERIOD * ROUNDS, PERIOD):
        messages = np.zeros_like(residuals)
        for m in range(LEARNERS):
            local = w.copy()
            for step in range(first_step, first_step + PERIOD):
                g = grad(local, m, step)
                momenta[m] = 0.95 * momenta[m] + 0.05 * g
                ahead = 0.95 * momenta[m] / (1 - 0.95 ** (step + 1)) + 0.05 * g / (1 - 0.95**step)
                local -= LEARNING_RATE * (0.2 * np.sqrt(12) * orthogonalized(ahead) + 0.1 * local)
            residuals[m] += w - local
            sizes = np.abs(residuals[m])
            is_large = sizes > sizes.mean()
            messages[m] = np.sign(residuals[m]) * np.where(is_large, sizes[is_large].mean(), sizes[~is_large].mean())
        residuals -= messages
        outer_momentum = 0.5 * outer_momentum + messages.mean(axis=0)
        w -= 0.5 * (messages.mean(axis=0) + 0.5 * outer_momentum)
    assert trained(tmp_path / "run", "muloco") == pytest.approx(w, abs=1e-4)
