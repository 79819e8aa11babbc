"""The check, before training, that a data function gives other data to each learner and to validation.

It calls a new instance of the function, so the variables of the run's own stay as they are. Instances share the modules
that they import, so one that imports a module of the user's is called in a worker.
"""

import ast
import site
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from importlib.machinery import PathFinder
from typing import Any, NamedTuple

import jax
import numpy as np

from workbench.algorithms.digest import digest
from workbench.algorithms.logged.collector import LogCollector, separate_call
from workbench.config import RunConfig
from workbench.config.custom_code.loading import new_instance
from workbench.config.registry import function_of, read_part, trusted
from workbench.config.shared_data import LEARNERS, SHARED_KEY, VALIDATION_SET, advise_sharing, shares
from workbench.errors import ConfigError
from workbench.training.batches.custom_data import VALIDATION
from workbench.training.batches.token_counts import has_data_function
from workbench.training.preflight.cpu_worker import compute_in_worker, new_cpu_workers
from workbench_loop.data_seeds import SharedGenerators

DRAWN_BATCHES = 4
"""First batches of each learner that are compared."""
EQUAL_BATCHES_MIN = 3
"""Batches in a row that two learners must share. Fewer may be equal by chance, if batches and data set are small."""
LEAKED_EXAMPLES_MIN = 8
"""Distinct training examples in the validation set from which it is refused. Real data have a few duplicates."""


class BatchDigests(NamedTuple):
    """Digests of a whole batch and of its examples; it has none of the latter if its arrays differ in length."""

    whole: int
    examples: frozenset[int]


class BatchRequest(NamedTuple):
    """The first ``batches`` for one value of the argument ``learner``."""

    learner: int
    batches: int


type DataFunction = Callable[[int, int, int], Any]
type Streams = Mapping[int, list[BatchDigests]]
"""The first batches by the argument ``learner``."""


def check_distinct_batches(config: RunConfig, in_one_process: bool) -> None:
    """Refuse a data function that repeats data between learners, or in validation, unless ``data.shared`` says so.

    Learners that are not ``in_one_process`` each have their own copy of a function's variables, such as an iterator.
    """
    stream_count = config.learners * config.data.streams
    checks_learners = stream_count > 1 and not shares(config, LEARNERS)
    checks_validation = not shares(config, VALIDATION_SET)
    if not has_data_function(config) or not (checks_learners or checks_validation):
        return

    streams, validation = _draw_streams(config, in_one_process, config.eval_batches if checks_validation else 0)
    verdicts = {
        LEARNERS: _describe_equal_learners(streams) if checks_learners else None,
        VALIDATION_SET: _describe_leak(streams, validation),
    }
    if problems := {readers: problem for readers, problem in verdicts.items() if problem}:
        name = read_part(config.data.custom).name
        line = f"{name}: {'. Also, '.join(problems.values())}; {advise_sharing(config, *problems)}"
        raise ConfigError(line, code="conflict", key=SHARED_KEY)


def _draw_streams(config: RunConfig, in_one_process: bool, validation_count: int) -> tuple[Streams, list[BatchDigests]]:
    """Return the first batches of the learners, and those of validation."""
    training = [BatchRequest(stream, DRAWN_BATCHES) for stream in range(config.learners * config.data.streams)]
    validating = BatchRequest(VALIDATION, validation_count)
    *streams, validation, repeated = _draw_apart(config, [*training, validating, BatchRequest(learner=0, batches=1)])
    has_state = repeated != streams[0][:1]
    if has_state and not in_one_process:  # each process begins anew, which two learners are enough to show
        per_learner = config.data.streams
        streams[per_learner:] = _draw_apart(config, training[per_learner : 2 * per_learner])
        (validation,) = _draw_apart(config, [validating])
    return dict(enumerate(streams)), validation


def _draw_apart(config: RunConfig, requests: Sequence[BatchRequest]) -> list[list[BatchDigests]]:
    """Return the batches of a function whose state is that of a new process."""
    draw = partial(_draw_from_new_instance, requests=requests)
    if requests and _imports_user_module(trusted().get(read_part(config.data.custom).digest, "")):
        with closing(new_cpu_workers()) as workers, suppress(ConfigError):  # only this process may have the module
            return compute_in_worker(draw, config, workers)
    return draw(config)


def _imports_user_module(source: str) -> bool:
    """Return whether a source imports a module that is no installed library, and so may hold a loader."""
    names = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module:
            names.add(node.module)
    packages = {name.partition(".")[0] for name in names} - sys.stdlib_module_names - {"workbench"}
    return not all(map(_is_installed, packages))


def _is_installed(package: str) -> bool:
    spec = PathFinder.find_spec(package, [*site.getsitepackages(), site.getusersitepackages()])
    return spec is not None


def _draw_from_new_instance(config: RunConfig, requests: Sequence[BatchRequest]) -> list[list[BatchDigests]]:
    part = read_part(config.data.custom)
    with LogCollector(), SharedGenerators(seed=0).active():  # the caller's log and global generators stay as they are
        function = new_instance(part.name, part.digest) if part.digest else function_of("data", part)
        return [_draw_batches(partial(function, **part.options), config.seed, *request) for request in requests]


def _draw_batches(function: DataFunction, seed: int, learner: int, count: int) -> list[BatchDigests]:
    batches = []
    for n in range(1, count + 1):
        try:
            with separate_call():
                batches.append(_digest_batch(function(seed, learner, n)))
        except Exception:  # a short run may never ask for this batch, and another reports the error itself
            break
    return batches


def _digest_batch(batch: Any) -> BatchDigests:
    leaves = [_to_host(leaf) for leaf in jax.tree.leaves(batch)]
    whole = digest(b"".join(leaf.tobytes() for leaf in leaves))
    arrays = [leaf for leaf in leaves if leaf.ndim]
    if len({len(array) for array in arrays}) != 1:
        return BatchDigests(whole=whole, examples=frozenset())
    scalars = b"".join(leaf.tobytes() for leaf in leaves if not leaf.ndim)
    examples = (scalars + b"".join(row.tobytes() for row in rows) for rows in zip(*arrays, strict=True))
    return BatchDigests(whole=whole, examples=frozenset(map(digest, examples)))


def _to_host(leaf: Any) -> np.ndarray:
    is_key = isinstance(leaf, jax.Array) and jax.dtypes.issubdtype(leaf.dtype, jax.dtypes.prng_key)
    return np.asarray(jax.random.key_data(leaf) if is_key else leaf)


def _describe_equal_learners(streams: Streams) -> str | None:
    """Name two learners with the same batches, also if one is a step ahead, as with the seed ``learner + n``."""
    first_learners: dict[tuple[BatchDigests, ...], int] = {}
    for learner, batches in streams.items():
        for start in range(len(batches) - EQUAL_BATCHES_MIN + 1):
            other = first_learners.setdefault(tuple(batches[start : start + EQUAL_BATCHES_MIN]), learner)
            if other != learner:
                return (
                    f"learners {other} and {learner} get the same batches; let a batch depend on all arguments, as "
                    "with np.random.default_rng([seed, learner + 1, n])"
                )
    return None


def _describe_leak(streams: Streams, validation: list[BatchDigests]) -> str | None:
    """Name the training data in the validation set, if it has any."""
    advice = f"return held-out examples for learner = {VALIDATION}, which as an index would take the last shard"
    for learner, batches in streams.items():
        if not set(batches).isdisjoint(validation):
            return f"a validation batch is a training batch of learner {learner}; {advice}"
    trained = _collect_examples(batch for batches in streams.values() for batch in batches)
    leaked = trained & _collect_examples(validation)
    if len(leaked) >= LEAKED_EXAMPLES_MIN:
        return f"{len(leaked):,} validation examples are in the first training batches; {advice}"
    return None


def _collect_examples(batches: Iterable[BatchDigests]) -> set[int]:
    return {example for batch in batches for example in batch.examples}
