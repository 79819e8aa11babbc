"""The trial notices where a run would update params unlike its optimiser does in a plain loop."""

from copy import replace

import optax
import pytest

from tests.training import author_models as kinds
from tests.training.author_models import dense, keys_of
from tests.training.optim import test_optax_conformance as conformance
from tests.training.optim import test_optimizer_traits as written
from tests.training.test_custom_models import config_of
from tests.training.test_plain_loop import partitioned, pure, pure_collections, router
from tests.training.trial.trials import trial_note
from workbench.config import ConfigError
from workbench.datasets import open_text
from workbench.training.inner_step import step
from workbench.training.optim import optax_optimizer, optimizer_traits, optimizers, run_schedules
from workbench.training.optim.optax_optimizer import OptaxOptimizer, flat_form
from workbench.training.program import TrainingProgram
from workbench.training.tensors.initial_weights import initial_weights
from workbench.training.trial import plain_optimizer
from workbench.training.trial.subject import TrialFindings, TrialSubject

pytestmark = conformance.pytestmark


def findings_of(optimizer, model=pure, data=dense, **settings):
    """Return the findings of the optimiser's check alone."""
    config = config_of(model, data=data, fragments=1, optimizer=optimizer, **settings)
    program = TrainingProgram(config, open_text(config.data))
    findings = TrialFindings()
    subject = TrialSubject(program, initial_weights(config), program.batch(0, 1))
    plain_optimizer.compare_with_plain_optimizer(subject, findings)
    return findings


@pytest.fixture
def traces_only(monkeypatch):
    monkeypatch.delattr(plain_optimizer._OptimizerTraces, "measure")


@pytest.mark.parametrize("name", ["MultiSteps", "noisy_sgd", "reduce_on_plateau"])
def test_an_optimiser_of_optax_passes(name):
    optimizer = conformance.optimizer_named(name)
    assert findings_of(optimizer, conformance.line, conformance.points) == TrialFindings()


TREE_KEY = "inner.optimizer_tree"
RIGHT = {optimizer.__name__: (optimizer, pure, {}) for optimizer in (*kinds.FACTORIES, written.ignoring)}
RIGHT |= {name: (optimizer, pure, {}) for name, optimizer in kinds.FINISHED.items()}
RIGHT |= {
    "named": ("lion", pure, {}),
    "context": (written.reporting, pure, {}),
    "flat": (written.by_dotted_name, pure, {}),
    "only flat": (written.labels_of({"top.kernel": "fixed", "trunk.kernel": "free", "trunk.bias": "fixed"}), pure, {}),
    "told flat": (written.AMBIGUOUS, pure, {TREE_KEY: "flat"}),
    "told model": (written.AMBIGUOUS, pure, {TREE_KEY: "model"}),
    "boxes": (written.only(lambda path: hasattr(path[-1], "name")), partitioned, {}),
    "variant": (written.only(lambda path: keys_of(path)[:2] == ["params", "top"]), pure_collections, {}),
    "nnx": (kinds.decayed_kernels, router, {}),
    "frozen": (kinds.rates_by_module, pure, {"model.frozen": "top.*"}),
    "clipped and delayed": (kinds.adam, pure, {"inner.max_grad_norm": 0.1, "inner.gradient_delay": 1}),
    "in the syncer": (kinds.polyak, router, {"method": "elastic_data_parallel", "sync_interval": 1}),
}


@pytest.mark.parametrize("name", RIGHT)
def test_a_right_optimiser_passes_by_its_traces_alone(name, traces_only):
    optimizer, model, settings = RIGHT[name]
    assert findings_of(optimizer, model, **settings) == TrialFindings()


# Runs that are wrong


def choose_flat_dict(optimizer, *_, **__):
    return replace(optimizer, form=flat_form), ""


def one_step_ahead(update, state, global_step):
    return run_schedules.update_at_step(update, state, global_step + 1)


def apply_with_first_state(optimizer, params, opt_state, grads, inputs, apply=OptaxOptimizer.apply):
    return apply(optimizer, params, opt_state, grads, inputs)[0], opt_state


FAULTS = {
    "tree": (optimizer_traits, "_choose_form", choose_flat_dict, kinds.frozen_trunk, "trunk.bias, trunk.kernel"),
    "schedule": (optax_optimizer, "update_at_step", one_step_ahead, optax.adam(kinds.SCHEDULE), "top.kernel"),
    "opt_state": (OptaxOptimizer, "apply", apply_with_first_state, kinds.adam, "top.kernel"),
}


@pytest.fixture
def fresh_traits():
    for cached in (optimizers.optimizer_traits, step._build_train_step):
        cached.cache_clear()
    yield
    for cached in (optimizers.optimizer_traits, step._build_train_step):
        cached.cache_clear()


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_in_the_run_is_refused_by_name_and_a_built_in_optimiser_works(fault, monkeypatch, fresh_traits):
    owner, name, faulty, optimizer, named = FAULTS[fault]
    assert findings_of(optimizer) == TrialFindings()
    optimizers.optimizer_traits.cache_clear()
    monkeypatch.setattr(owner, name, faulty)
    with pytest.raises(ConfigError, match=named):
        trial_note(pure, optimizer=optimizer)
    assert trial_note(pure, optimizer="adamw") is None


def test_other_operations_with_the_same_numbers_pass(monkeypatch, fresh_traits):
    monkeypatch.setattr(optax_optimizer, "clipping", lambda _: optax.chain(optax.scale(3.0), optax.scale(1 / 3)))
    assert findings_of(optax.lion(1e-5)) == TrialFindings()
