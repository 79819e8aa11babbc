"""Optimisers with unusual state train alike with and without checkpoints and survive a kill, or are refused."""

import inspect

import jax
import jax.numpy as jnp
import numpy as np
import optax
import optax.contrib
import pytest

import workbench as wb
from workbench.protocol.records import Kind, learner_of

pytestmark = pytest.mark.filterwarnings("ignore:.*(optimistic_adam|inject_stateful_hyperparams):DeprecationWarning")

RATE = 0.02
SGD = optax.sgd(RATE, momentum=0.5)
KERNEL = {"kernel": True, "bias": False}
KILL = 'fault = [{ kind = "kill", learner = 1, at_merge = 3, down_s = 0.1 }]'


def line():
    def init(key):
        return {"kernel": jnp.full((2, 2), 0.5), "bias": jnp.full(2, 0.5)}

    def loss(params, batch):
        return jnp.mean((batch @ params["kernel"] + params["bias"] - batch * jnp.array([2.0, -1.0])) ** 2)

    return init, loss


def points(seed, learner, n):
    return np.random.default_rng([learner + 1, n]).standard_normal((8, 2), np.float32)


def train(folder, optimizer, faults="", **settings):
    """Train two learners for a few rounds in virtual time; return the run's folder."""
    if faults:
        settings["faults"] = folder.with_suffix(".toml")
        settings["faults"].write_text(faults)
    inner = {"optimizer": optimizer}
    if not hasattr(optimizer, "update"):
        inner |= {"learning_rate": RATE, "lr_schedule": "constant"}
    shape = {"learners": 2, "fragments": 1, "sync_interval": 2, "overlap": 0, "rounds": 12, "eval_every": 0}
    timing = {"virtual": {"step_s": 0.1, "start_s": 0.05}, "eval_batches": 1}
    wb.train_virtual(out=folder, model=line, data=points, inner=inner, **(shape | timing | settings))
    return folder


def records_of(run, kind):
    return [record for record in wb.open_tape(run).wb.records() if record.kind == kind]


def adoptions(run):
    """Return (learner, source) of each state that a learner took after its start."""
    return [(learner_of(r.process), r.reason) for r in records_of(run, Kind.STATE_ADOPTED) if r.reason != "initial"]


def weights_of(run):
    return np.concatenate([tensor.ravel() for tensor in wb.load_weights(run).params.values()])


def returns_transformation(value):
    function = getattr(value, "func", value)  # nadam is a partial
    if not inspect.isfunction(function):
        return False
    signature = inspect.signature(function)
    if "GradientTransformation" in str(signature.return_annotation) or "learning_rate" in signature.parameters:
        return True
    return "return base.GradientTransformation" in inspect.getsource(function)


def exported_factories():
    """Return all that optax and optax.contrib export to make an optimiser or a piece of one, by name."""
    exported = vars(optax.contrib) | vars(optax)
    factories = {name: value for name, value in exported.items() if name[0] != "_" and returns_transformation(value)}
    return factories | {"MultiSteps": optax.MultiSteps}


def inside(factory, *args, **options):
    """Return a piece of an optimiser in front of SGD."""
    return optax.chain(factory(*args, **options), SGD)


def always(step):
    return step >= 0


def muon_axes(params):
    return jax.tree.map(lambda _: optax.contrib.MuonDimensionNumbers(), params)


FACTORIES = exported_factories()
BUILDERS = {
    "MultiSteps": lambda f: f(optax.adam(RATE), 2),
    "adaptive_grad_clip": lambda f: inside(f, 1.0),
    "add_noise": lambda f: inside(f, 0.01, 0.55, key=0),
    "apply_if_finite": lambda f: f(SGD, 2),
    "chain": lambda f: f(optax.scale_by_adam(), SGD),
    "clip": lambda f: inside(f, 1.0),
    "clip_by_block_rms": lambda f: inside(f, 1.0),
    "clip_by_global_norm": lambda f: inside(f, 1.0),
    "conditionally_mask": lambda f: f(SGD, always),
    "conditionally_transform": lambda f: f(SGD, always),
    "differentially_private_aggregate": lambda f: inside(f, 1.0, 0.1, key=0),
    "dpsgd": lambda f: f(RATE, 1.0, 0.1, 0),
    "ema": lambda f: inside(f, 0.5),
    "flatten": lambda f: f(optax.adam(RATE)),
    "freeze": lambda f: inside(f, {"kernel": False, "bias": True}),
    "inject_hyperparams": lambda f: f(optax.adam)(RATE),
    "inject_stateful_hyperparams": lambda f: f(optax.adam)(RATE),
    "lookahead": lambda f: f(SGD, 2, 0.5),
    "masked": lambda f: inside(f, optax.scale_by_adam(), KERNEL),
    "measure_with_ema": lambda f: inside(optax.monitor, {"norm": f(optax.tree.norm, 0.5)}),
    "mechanize": lambda f: f(SGD),
    "monitor": lambda f: inside(f, {"norm": optax.tree.norm}),
    "multi_transform": lambda f: f({"a": SGD, "b": optax.adam(RATE)}, {"kernel": "a", "bias": "b"}),
    "named_chain": lambda f: f(("adam", optax.scale_by_adam()), ("sgd", SGD)),
    "noisy_sgd": lambda f: f(RATE, key=0),
    "partition": lambda f: f({"a": SGD, "b": optax.adam(RATE)}, {"kernel": "a", "bias": "b"}),
    "polyak_sgd": lambda f: f(RATE),
    "reduce_on_plateau": lambda f: optax.chain(SGD, f(accumulation_size=200)),
    "rprop": lambda f: f(RATE),
    "sam": lambda f: f(SGD, optax.chain(optax.contrib.normalize(), optax.sgd(0.01))),
    "scale": lambda f: f(-RATE),
    "scale_by_backtracking_linesearch": lambda f: optax.chain(SGD, f(5)),
    "scale_by_learning_rate": lambda f: f(RATE),
    "scale_by_lbfgs": lambda f: optax.chain(f(), optax.clip_by_global_norm(1.0), SGD),  # it diverges without a limit
    "scale_by_muon": lambda f: inside(optax.masked, f(weight_dimension_numbers=muon_axes), KERNEL),
    "scale_by_rprop": lambda f: inside(f, RATE),
    "scale_by_schedule": lambda f: f(optax.constant_schedule(-RATE)),
    "scale_by_zoom_linesearch": lambda f: optax.chain(SGD, f(5)),
    "schedule_free": lambda f: f(optax.sgd(RATE), RATE),
    "selective_transform": lambda f: f(SGD, freeze_mask={"kernel": False, "bias": True}),
    "snapshot": lambda f: inside(f, "norm", optax.tree.norm),
    "split_real_and_imaginary": lambda f: f(SGD),
    "stateless": lambda f: inside(f, lambda updates, params: updates),
    "stateless_with_tree_map": lambda f: inside(f, lambda update, param: update),
    "trace": lambda f: inside(f, 0.5),
    "with_extra_args_support": lambda f: f(SGD),
}
"""The maker of an optimiser for each function that needs more than a learning rate."""
REFUSED = {
    "differentially_private_aggregate": "each example",
    "dpsgd": "each example",
    "hutchinson_estimator_diag_hessian": "loss function",
    "lbfgs": "loss function",
    "lookahead": "LookaheadParams",
    "scale_by_backtracking_linesearch": "loss function",
    "scale_by_zoom_linesearch": "loss function",
    "sophia": "loss function",
}
"""Words of the reason for each optimiser that is refused before training."""


def optimizer_named(name):
    """Return what a user passes: the factory if the learning rate is all it needs, else a finished optimiser."""
    factory = FACTORIES[name]
    if name in BUILDERS:
        return BUILDERS[name](factory)
    if next(iter(inspect.signature(factory).parameters), "") == "learning_rate":
        return factory
    return inside(factory)


def test_the_table_has_every_optimiser():
    assert {"adam", "nadam", "sm3", "reduce_on_plateau", *BUILDERS, *REFUSED} <= FACTORIES.keys()
    for name in FACTORIES:
        optimizer_named(name)  # a new one that needs arguments raises until it has a builder


@pytest.mark.parametrize("name", ["sm3", "reduce_on_plateau", "noisy_sgd", "monitor", *REFUSED])
def test_an_optimiser_passes_checkpoints_and_a_kill_or_is_refused(name, tmp_path):
    optimizer = optimizer_named(name)
    if name in REFUSED:
        with pytest.raises(wb.ConfigError, match=REFUSED[name]):
            train(tmp_path / "refused", optimizer)
        assert not (tmp_path / "refused" / "journal").exists()
        return

    plain = train(tmp_path / "plain", optimizer, KILL, checkpoint_every=0)
    saved = train(tmp_path / "saved", optimizer, KILL, checkpoint_every=2)
    assert adoptions(plain) == adoptions(saved) == [(1, "peer")]
    assert len(records_of(saved, Kind.CHECKPOINT_COMPLETED)) >= 3
    assert 1 in records_of(saved, Kind.MERGED)[-1].detail["learners"]
    assert np.isfinite(weights_of(plain)).all()
    np.testing.assert_array_equal(weights_of(saved), weights_of(plain))
