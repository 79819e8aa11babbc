"""Methods on real processes: against other ways to compute them, and through a kill and a resume."""

import jax
import numpy as np
import optax
import pytest

from tests.engine.real_runs import GUARD_S, Journal, kill_everything, of_kind, tiny, until
from workbench.datasets import open_text
from workbench.engine.launch import launch
from workbench.engine.resume import resume
from workbench.protocol.records import Kind
from workbench.replay.exact import replay
from workbench.replay.machines import rerun_machines
from workbench.tape.checkpoints.weights import stored_weights
from workbench.training.program import TrainingProgram
from workbench.training.tensors.initial_weights import all_tensors, initial_weights
from workbench.training.validation import compiled_loss
from workbench.virtual.train import train_virtual

pytestmark = pytest.mark.usefixtures("real_processes")


def optax_loop(config):
    """Return the params after plain AdamW on the global batch."""
    program = TrainingProgram(config, open_text(config.data))
    inner = config.inner
    params = all_tensors(initial_weights(config), program.fragmentation)
    matrices = {name: value.ndim >= 2 for name, value in params.items()}
    adamw = optax.adamw(inner.learning_rate, b2=inner.beta2, weight_decay=inner.weight_decay, mask=matrices)
    optimizer = optax.chain(optax.clip_by_global_norm(inner.max_grad_norm), adamw)

    @jax.jit
    def step(params, opt_state, batch):
        grads = jax.grad(compiled_loss(config.model), has_aux=True)(params, batch)[0]
        updates, opt_state = optimizer.update(grads, opt_state, params)
        return optax.apply_updates(params, updates), opt_state

    opt_state = optimizer.init(params)
    for n in range(1, config.rounds + 1):
        params, opt_state = step(params, opt_state, program.batch(0, n))
    return params


def test_data_parallel_merges_rarely_and_equals_the_elastic_method_and_optax(tmp_path):
    config = tiny(learners=3, rounds=43, sync_interval=1, fragments=1, overlap=0, eval_every=50)
    config = config.set({"inner.lr_schedule": "constant"})
    with launch(config, tmp_path / "real", method="data_parallel") as run:
        run.wait(timeout_s=GUARD_S)
    merges = of_kind(Journal(run.path).records(), Kind.MERGED)
    assert [merge.round for merge in merges] == [3, 13, 23, 33, 43]
    assert replay(run.path).bit_exact
    assert rerun_machines(run.path).equal
    train_virtual(config.set(method="elastic_data_parallel"), tmp_path / "elastic")
    params = stored_weights(run.path).params
    for reference in (stored_weights(tmp_path / "elastic").params, optax_loop(config.set(method="data_parallel"))):
        distance = max(np.abs(params[name] - reference[name]).max() for name in params)
        print(distance)
        assert distance < 1e-4


def test_a_kill_and_a_resume_of_an_asynchronous_method_replay_bit_for_bit(tmp_path):
    path = tmp_path / "run"
    journal = Journal(path)
    with launch(tiny(learners=2).set(method="async_local_sgd"), path) as run:
        run.wait(rounds=5, timeout_s=GUARD_S)
        run.kill(1, down_s=0.1)
        until(lambda: journal.has_merged(1, Kind.LEARNER_JOINED, 2.0), "the victim is merged again")
        checkpoint = run.checkpoint()
        kill_everything(run)
    lost_at = len(journal.records())
    with resume(path, checkpoint=checkpoint) as run:
        until(lambda: len(of_kind(journal.records()[lost_at:], Kind.MERGED)) > 5, "it merges again")
    assert run.outcome() == (0, "")
    report = replay(path)
    assert report.bit_exact, report.first_difference
    assert rerun_machines(path).equal


def test_streaming_diloco_ends_with_the_weights_of_virtual_time(tmp_path):
    config = tiny(learners=2, rounds=12).set({"machine.threads": 1}, method="streaming_diloco")
    with launch(config, tmp_path / "real") as run:
        run.wait(timeout_s=GUARD_S)
    merges = of_kind(Journal(run.path).records(), Kind.MERGED)
    assert [merge.detail["steps_captured"] for merge in merges] == [[t, t] for t in range(2, 26, 2)]
    assert replay(run.path).bit_exact
    assert rerun_machines(run.path).equal
    train_virtual(config.set({"virtual.slow": (1.0, 1.7)}), tmp_path / "virtual")
    np.testing.assert_equal(stored_weights(run.path).params, stored_weights(tmp_path / "virtual").params)
