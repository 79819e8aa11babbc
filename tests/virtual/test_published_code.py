"""Virtual runs end with the weights that published code gives on the same model, batches and schedule.

``published_code.json`` has those weights, flat, with the source, commit and arguments of each. PyTorch code ran with
torch 2.13 in three processes over gloo. Each clipped its gradients with ``clip_grad_norm_``; the inner optimiser of
SparseLoCo and of Streaming DiLoCo was ``torch.optim.AdamW``. ``maxtext_reference.py`` prints MaxText's weights.
"""

import json
from pathlib import Path

import jax.numpy as jnp
import numpy as np
import pytest

import workbench as wb

PUBLISHED = json.loads(Path(__file__).with_name("published_code.json").read_text(encoding="utf-8"))
SETTINGS = {
    "learners": 3,
    "eval_every": 0,
    "inner.learning_rate": 0.02,
    "inner.warmup_steps": 3,
    "inner.max_grad_norm": 0.5,
}
DEMO = {"rounds": 20, "codec.k": 3, "codec.chunk": 4, "merge.chunk": 4}
SPARSELOCO = {"sync_interval": 4, "rounds": 10, "codec.k": 6, "codec.chunk": 4, "outer_learning_rate": 0.8**2}
STREAMING = {"sync_interval": 9, "fragments": 3, "fragmentation": "tensor", "overlap": 2, "rounds": 12}
STREAMING |= {"outer_learning_rate": 0.7, "outer_momentum": 0.9, "virtual.jitter": 0.3, "virtual.slow": (1.0, 1.0, 1.7)}
MAXTEXT = STREAMING | {
    "sync_interval": 16,
    "fragments": 4,
    "rounds": 12,
    "fold_alpha": 0.25,
    "inner.lr_schedule": "constant",
}
"""With a period of 12, MaxText would also blend at step 1: its unsigned step minus the overlap wraps to 2**32 - 1."""


def network():
    def init(key):
        rng = np.random.default_rng(0)
        shapes = {"bias": (6,), "head": (4, 6), "kernel": (8, 4)}
        return {name: (rng.normal(size=shape) / np.sqrt(shape[0])).astype(np.float32) for name, shape in shapes.items()}

    def loss(params, batch):
        x, y = batch
        return ((jnp.tanh(x @ params["kernel"]) @ params["head"] + params["bias"] - y) ** 2).mean()

    return init, loss


def layered_network():
    """Return a network that MaxText cuts into the same four fragments as we do: an embedding, and three layers."""

    def init(key):
        rng = np.random.default_rng(0)
        shapes = {"embedding": (8, 6), "layer0": (6, 6), "layer1": (6, 6), "layer2": (6, 6)}
        return {name: (rng.normal(size=shape) / np.sqrt(shape[0])).astype(np.float32) for name, shape in shapes.items()}

    def loss(params, batch):
        x, y = batch
        hidden = x @ params["embedding"]
        for layer in range(3):
            hidden += jnp.tanh(hidden @ params[f"layer{layer}"])
        return ((hidden - y) ** 2).mean()

    return init, loss


def points(seed, learner, n):
    rng = np.random.default_rng([seed, learner + 1, n])
    return rng.standard_normal((16, 8), np.float32), rng.standard_normal((16, 6), np.float32)


def trained(out, method, settings, model=network):
    config = wb.RunConfig().set(SETTINGS).set(method=method).set(settings)
    return wb.train_virtual(config, out, model=model, data=points).path


def flat(params):
    return np.concatenate([np.ravel(params[name]) for name in sorted(params)])


def error(run, method, model=network):
    """Return the distance of a run's final weights from the published code's, over the distance that those moved."""
    expected = flat(PUBLISHED[method]["params"])
    initial = flat(model()[0](None))
    return np.linalg.norm(flat(wb.load_weights(run).params) - expected) / np.linalg.norm(expected - initial)


@pytest.mark.parametrize(
    ("method", "settings"), [("demo", DEMO), ("sparseloco", SPARSELOCO), ("streaming_diloco", STREAMING)]
)
def test_a_method_equals_the_published_code_and_replays(method, settings, tmp_path):
    run = trained(tmp_path / "run", method, settings)
    assert error(run, method) < 2e-6
    assert wb.replay(run, trust=True).report.bit_exact


@pytest.mark.parametrize(("overlap", "other_overlap"), [(0, 2), (2, 0)])
def test_streaming_diloco_equals_the_step_of_maxtext(overlap, other_overlap, tmp_path):
    run = trained(tmp_path / "run", "streaming_diloco", MAXTEXT | {"overlap": overlap}, layered_network)
    assert error(run, f"maxtext_overlap_{overlap}", layered_network) < 2e-6
    assert error(run, f"maxtext_overlap_{other_overlap}", layered_network) > 0.05
