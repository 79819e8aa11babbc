"""Without a run the client does nothing; and what it needs to run."""

import ast
import math
import random
import sys
from itertools import islice
from pathlib import Path

import numpy as np
import pytest

import workbench_loop as wl
from tests.loop_client.fake_run import CLIENT_PATH
from workbench.config import preset
from workbench.datasets.sampling import EpochSampler
from workbench_loop.sampling import batch_indices

FRAMEWORKS = {"torch": {"torch"}, "jax": {"jax"}, "nnx": {"jax", "flax"}, "trainer": {"transformers"}}
"""Further imports, by the first word of a module's name."""
THREAD_QUERIES = {"current_thread", "main_thread"}
"""Names that start no thread."""


def test_calls_do_nothing_without_a_run():
    model = object()
    optimizer = object()
    generators = random.getstate(), np.random.get_state()[1].tolist()
    wl.join_trainer(None)
    learner = wl.join(model, optimizer, evaluate=pytest.fail)
    assert learner.state == (model, optimizer)
    seen = []
    for step in learner.steps(3):
        seen.append((step, learner.global_step, learner.n, learner.seed))
        assert learner.step(None, 0, state=(step, step)) == (step, step)
    assert seen == [(0, 0, 1, 0), (1, 1, 2, 1), (2, 2, 3, 2)]
    assert (learner.index, learner.rate_scale, learner.over, learner.folder) == (0, 1, False, Path())
    assert (random.getstate(), np.random.get_state()[1].tolist()) == generators


@pytest.mark.parametrize(("count", "steps"), [(1e3, 1000), (2.5, 2), (np.float32(3), 3), (0, 0), (math.inf, 2000)])
def test_a_count_of_steps_may_be_a_float_as_in_a_run(count, steps):
    assert list(islice(wl.join({}).steps(count), 2000)) == list(range(steps))


def test_stop_ends_an_endless_loop_without_a_run():
    learner = wl.join({})
    seen = []
    for step in learner.steps(math.inf):
        seen.append(step)
        if step == 2:
            learner.stop()
    assert seen == [0, 1, 2]


def test_epochs_and_batches_are_the_scripts_own_without_a_run():
    learner = wl.join({})
    batches = learner.batches("abc", length=2)
    assert [(epoch, *batches) for epoch in learner.epochs(range(1, 3))] == [(1, "a", "b"), (2, "a", "b")]
    assert (len(batches), batches.upper()) == (2, "ABC")
    assert [next(batches) for _ in learner.steps(3)] == ["a", "b", "a"]


def test_indices_go_through_epochs_without_a_run():
    learner = wl.join({})
    indices = []
    for _ in learner.steps(6):
        indices += learner.indices(12, 4).tolist()
        learner.step(0, 4)
    assert sorted(indices[:12]) == sorted(indices[12:]) == list(range(12))
    assert indices[:12] != indices[12:]
    with pytest.raises(ValueError):
        learner.indices(0, 4)


@pytest.mark.parametrize("size", [1, 50, 10**12])
def test_indices_have_the_order_of_the_built_in_sampler(size):
    config = preset("tiny-4").set(seed=7, learners=3)
    sampler = EpochSampler(config)
    batch = config.inner.batch_size
    for learner in (0, 2, 3, 7):  # the last two were added later
        for n in (1, 2, 1000):
            expected = sampler.indices(learner, n, batch, size)
            np.testing.assert_array_equal(batch_indices(size, batch, n, learner, 3, seed=7), expected)


def test_the_client_is_alone_on_its_path_and_needs_only_numpy():
    assert [path.name for path in CLIENT_PATH.iterdir()] == ["workbench_loop"]
    allowed = {*sys.stdlib_module_names, "numpy", "workbench_loop", "workbench_files"}
    allowed -= {"pickle", "threading", "_thread", "concurrent"}
    for path in CLIENT_PATH.glob("workbench_loop/*.py"):
        nodes = list(ast.walk(ast.parse(path.read_text(encoding="utf-8"), feature_version=(3, 8))))
        from_imports = [node for node in nodes if isinstance(node, ast.ImportFrom)]
        modules = [node.module for node in from_imports if {alias.name for alias in node.names} - THREAD_QUERIES]
        modules += [alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names]
        packages = {module.partition(".")[0] for module in modules}
        if path.stem in ("background_transfer", "copying"):  # a thread only beside an accelerator, or within one call
            packages.remove("concurrent")
        assert packages - allowed <= FRAMEWORKS.get(path.stem.partition("_")[0], set()), path.name
