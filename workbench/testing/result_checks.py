"""Checks for results that a run would take without a word, although they are wrong.

A part may be biased, noisy, or favour some learners. So each check looks for the mark of one kind of bug, and none
compares a result with the mean.
"""

import ast
import math
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from workbench.algorithms.fragments import STATISTIC
from workbench.algorithms.merging import RuleCall
from workbench.algorithms.statistic_tensors import mask_statistics
from workbench.config.calling import STATE
from workbench.config.custom_code.inspection import definition_of, innermost
from workbench.config.registry import function_of
from workbench.testing.callers import Caller, CodecCaller
from workbench.testing.input_checks import make_growing_rounds, make_ordinary_rounds
from workbench.testing.inputs import PartUnderTest, TrialRound
from workbench.testing.trials import Trial

ROUNDING = 1e-4
"""Relative difference up to which two results in float32 count as equal."""
SAMPLE_MIN = 50
"""Fewest decoded values by which a codec is judged, since a few random ones may resemble nothing."""


def check_returns_state(trial: Trial) -> None:
    """A function that computes with its state returns one. A run takes a result alone, and then forgets the state."""
    part = trial.part
    if not part.spec.digest or not _drops_state(_find_definition(part)):
        return
    rounds = make_ordinary_rounds(part)
    outcomes = trial.run(rounds)
    if outcomes[0].states == outcomes[-1].states:  # a state that is changed in place needs no return
        raise trial.fail(
            "it reads its state, but never returns one, so every call is like the first",
            f"{len(rounds)} rounds, of which the last is {trial.describe(rounds, len(rounds) - 1)}",
            "return (result, state)",
        )


def check_updates_state(trial: Trial) -> None:
    """A state with a value for each parameter does not stay at the zeros with which it began."""
    part = trial.part
    definition = _find_definition(part) if part.spec.digest else None
    parameters = _list_parameters(definition)
    if STATE not in parameters or "ctx" in parameters:  # by its context, it may wait for a later step
        return
    rounds = make_growing_rounds(part)  # what a clipping leaves over is zero only for small inputs
    outcomes = trial.run(rounds)
    (packed_state,) = outcomes[-1].states
    zeros = np.zeros(part.layout.size, np.float32).tobytes()
    if zeros in packed_state and all(outcome.states == outcomes[-1].states for outcome in outcomes):
        raise trial.fail(
            "the state that it returns is always zeros, so every call is like the first",
            f"{len(rounds)} rounds, of which the last is {trial.describe(rounds, len(rounds) - 1)}",
            "return the new state, not the one that it was given",
        )


def _find_definition(part: PartUnderTest) -> ast.AST | None:
    """Return the syntax tree of the function that gets a part's state; None if it has no source."""
    function: Any = function_of(part.folder, part.spec)
    if part.key == "codec":
        function, *_others = function(**part.spec.options)
    function = innermost(function)
    return definition_of(function) if hasattr(function, "__code__") else None


def _list_parameters(definition: ast.AST | None) -> list[str]:
    """Return the names of a function's positional parameters; none for anything but a ``def``."""
    if not isinstance(definition, ast.FunctionDef):
        return []
    return [parameter.arg for parameter in (*definition.args.posonlyargs, *definition.args.args)]


def _drops_state(definition: ast.AST | None) -> bool:
    """Return whether a function computes with its parameter ``state``, and has no ``return a, b``."""
    if definition is None or STATE not in _list_parameters(definition):
        return False

    nodes = list(ast.walk(definition))
    if any(isinstance(node, ast.Tuple) for end in nodes if isinstance(end, ast.Return) for node in _list_results(end)):
        return False
    # A state that is only passed on may be one that the other function ignores, as the built-in rules do.
    passed_on = [argument for node in nodes if isinstance(node, ast.Call) for argument in node.args]
    passed_on += [node.value for node in nodes if isinstance(node, ast.keyword)]
    reads = [node for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)]
    return any(node.id == STATE and node not in passed_on for node in reads)


def _list_results(statement: ast.Return) -> list[ast.expr | None]:
    if isinstance(statement.value, ast.IfExp):
        return [statement.value.body, statement.value.orelse]
    return [statement.value]


def check_state_by_learner(trial: Trial) -> None:
    """A merge rule's state of a learner does not pass to another one that takes its row.

    Two learners swap their contributions to a first round, and both miss the second. If the swap has not changed the
    first result, it must not change the second.
    """
    part = trial.part
    if len(part.learners) - 2 < part.fewest_rows:
        return
    first, second = part.make_rounds([part.learners, part.learners[2:]])
    order = [1, 0, *range(2, len(part.learners))]
    swapped = first._replace(
        v=first.v[order],
        weights=tuple(first.weights[row] for row in order),
        steps=tuple(first.steps[row] for row in order),
    )

    outcomes = trial.run([first, second])
    others = trial.run([swapped, second])
    differences = [_relative_difference(a.result, b.result) for a, b in zip(outcomes, others, strict=True)]
    if differences[0] < ROUNDING and differences[1] > 100 * ROUNDING:
        raise trial.fail(
            "its state belongs to the rows of v, so a learner inherits that of another while one is missing",
            trial.describe([first, second], 1),
            "keep the state by ctx.learners, which has the learner of each row",
        )


def check_direction(trial: Trial) -> None:
    """Under a steady outer gradient, a merge rule's result does not oppose it, and the params do not move uphill."""
    rounds = _make_steady_rounds(trial.part, trial.part.learners)
    response = _measure_response(trial, rounds)
    cosine = _cosine(response, _params_of(trial.part, rounds[0].v[0]))
    if cosine > -0.5:
        return
    inputs = f"{len(rounds)} rounds in which all learners send the same outer gradient"
    if trial.part.key == "outer":
        advice = "delta is a gradient, so subtract it: theta - learning_rate * delta"
        raise trial.fail(f"it moves the params uphill (cosine {-cosine:.2f} with delta)", inputs, advice)
    advice = "v are gradients, and so is the result; the outer optimiser subtracts it"
    raise trial.fail(f"its result opposes the outer gradients (cosine {cosine:.2f})", inputs, advice)


def check_scale(trial: Trial) -> None:
    """A merge rule's result does not shrink as 1 / rows if all learners agree."""
    part = trial.part
    few = part.learners[: part.fewest_rows]
    if few == part.learners:
        return
    gains = []
    for learners in (few, part.learners):
        rounds = _make_steady_rounds(part, learners)[:1]
        outer_grad = _params_of(part, rounds[0].v[0])
        gains.append(_dot(_measure_response(trial, rounds), outer_grad) / _dot(outer_grad, outer_grad))

    gain_of_few, gain_of_all = gains
    if gain_of_few > 0 and math.isclose(gain_of_all * len(part.learners), gain_of_few * len(few), rel_tol=0.02):
        raise trial.fail(
            f"its result is {gain_of_few:.3g} times the outer gradient for {len(few)} of the learners, and "
            f"{gain_of_all:.3g} times for {len(part.learners)}, so it divides by their number twice",
            "a first round in which all learners send the same outer gradient",
            "w has sum 1 already: the weighted mean is w @ v",
        )


def check_first_step(trial: Trial) -> None:
    """An outer optimiser's first step neither cancels the params, nor dwarfs them and its next steps."""
    part = trial.part
    rounds = _make_steady_rounds(part, part.learners)
    inputs = f"{len(rounds)} rounds in which all learners send the same outer gradient"
    params = _params_of(part, part.make_params())
    steps = [_params_of(part, outcome.result) for outcome in trial.run(rounds)]
    if _relative_difference(steps[0], params) < 0.5:
        advice = "return the next params, theta + update, and not the update as optax does"
        raise trial.fail("its result has lost the params", inputs, advice)

    params_norm, first_norm, *later_norms = (math.sqrt(_dot(vector, vector)) for vector in (params, *steps))
    if first_norm > max(params_norm, 100 * max(later_norms)):
        raise trial.fail(
            f"its first step has the norm {first_norm:.3g}, for params of {params_norm:.3g} and later steps of at "
            f"most {max(later_norms):.3g}",
            inputs,
            "look at its first state; a bias correction such as 1 - b1**count needs a count from 1",
        )


def check_renormalized(trial: Trial) -> None:
    """A merge rule that leaves rows out of the weighted mean gives their weight to the others."""
    for inputs, call, multiples in _decompose_results(trial):
        is_kept = np.abs(multiples) > ROUNDING
        if not is_kept.all() and np.allclose(multiples, call.w * is_kept, atol=ROUNDING) and multiples.sum() < 0.99:
            raise trial.fail(
                f"it leaves out the rows {np.flatnonzero(~is_kept).tolist()}, and the weights of the others have the "
                f"sum {multiples.sum():.2f}, so its result shrinks",
                inputs,
                'use np.average(v[keep], axis=0, weights=w[keep]); if it is meant to shrink, skip=["renormalized"]',
            )


def check_reported_weights(trial: Trial) -> None:
    """If a merge rule's first result is a sum of multiples of the rows, it reports 0 for just those that it lacks.

    For a plain mean of some rows, it reports equal weights.
    """
    for inputs, call, multiples in _decompose_results(trial):
        if call.rule_weights is None:
            continue
        used = np.abs(multiples) / np.abs(multiples).sum()
        reported = np.array(call.rule_weights)
        is_false = ((reported == 0) & (used > 0.01)) | ((reported > 0.01) & (used < ROUNDING / 10))
        if is_false.any():
            raise trial.fail(
                f"it reports the weights {reported.round(3).tolist()}, but its result holds the rows in the shares "
                f"{used.round(3).tolist()}, so the tape would misreport whom it left out",
                inputs,
                "report one weight for each row of v, in the order of v",
            )

        is_kept = reported > 0
        is_plain_mean = is_kept.any() and np.ptp(used[is_kept]) < ROUNDING
        if is_plain_mean and np.ptp(reported[is_kept]) > 0.01:
            raise trial.fail(
                f"it reports the weights {reported.round(3).tolist()}, but its result is the plain mean of those rows",
                inputs,
                "report mask.astype(float), since a boolean mask stands for w * mask",
            )


def _decompose_results(trial: Trial) -> Iterator[tuple[str, RuleCall, np.ndarray]]:
    """Yield the first calls of a merge rule whose result is a sum of multiples of the rows.

    Each comes after its input in words, and before those multiples (learner,).
    """
    part = trial.part
    (agreeing,) = part.make_rounds([part.learners])
    rows = np.arange(len(part.learners))
    # A robust rule leaves a row out only if it has a reason.
    factors = [np.ones(len(rows)), np.where(rows == 0, -1.0, 1.0), np.where(rows == rows[-1], 5.0, 1.0)]
    for factor in factors:
        rounds = [agreeing._replace(v=agreeing.v * factor[:, None].astype(np.float32))]
        call = trial.run(rounds)[0].rule_call
        if call is None or not call.delta.any():
            continue  # it may hold the rows back in its state
        v = call.v.astype(np.float64)
        multiples, _residuals, rank, _singular_values = np.linalg.lstsq(v.T, call.delta, rcond=None)
        if rank == v.shape[1] or rank < len(v) or _relative_difference(multiples @ v, call.delta) > ROUNDING:
            continue  # as for a rule that decides for each parameter
        yield f"{trial.describe(rounds, 0)}, times {factor.tolist()}", call, multiples


def check_round_trip(trial: Trial) -> None:
    """A decoded outer gradient resembles the encoded one, also at the end of a large fragment."""
    part = trial.part
    (dense,) = part.make_rounds([part.learners[:1]])
    tail_start = part.layout.size * 7 // 8
    tail = dense._replace(v=dense.v * (np.arange(part.layout.size) >= tail_start))

    for trial_round, inputs in ((dense, ""), (tail, f", with zeros before index {tail_start:,}")):
        outer_grad = _params_of(part, trial_round.v[0])
        decoded = _measure_response(trial, [trial_round], CodecCaller)
        sent_energy = _dot(outer_grad, outer_grad)
        decoded_energy = _dot(decoded, decoded)
        if decoded_energy <= 0.01 * sent_energy or np.count_nonzero(decoded) < SAMPLE_MIN:
            continue  # a sparse codec may have sent other values this time
        # The product is the first energy for an unbiased codec, and the second for one that only drops values.
        if _dot(decoded, outer_grad) < 0.25 * min(sent_energy, decoded_energy):
            raise trial.fail(
                f"what it decodes does not resemble what it has encoded (cosine {_cosine(decoded, outer_grad):.2f})",
                trial.describe([trial_round], 0) + inputs,
                "compare the types, the order and the signs in encode and decode; an index may have overflowed",
            )


def check_extremes(trial: Trial) -> None:
    """A codec that is close on the whole does not flip the largest value, as a level beyond its integer type would."""
    part = trial.part
    (dense,) = part.make_rounds([part.learners[:1]])
    for sign in (1, -1):
        rounds = [dense._replace(v=sign * dense.v)]
        outer_grad = _params_of(part, rounds[0].v[0])
        if outer_grad.size < SAMPLE_MIN:
            return
        decoded = _params_of(part, trial.run(rounds, caller=CodecCaller)[0].result[0])
        peak = np.abs(outer_grad).argmax()
        if decoded[peak] / outer_grad[peak] < -0.5 and _relative_difference(decoded, outer_grad) < 0.5:
            raise trial.fail(
                f"it decodes the largest value, {outer_grad[peak]:.3g}, as {decoded[peak]:.3g}",
                trial.describe(rounds, 0),
                "a level may have overflowed: int8 ends at 127, and uint8 at 255",
            )


def check_error_feedback(trial: Trial) -> None:
    """If a codec's next payload depends on what it has left out, it makes up for that, and does not repeat it."""
    part = trial.part
    first, second = part.make_rounds([part.learners[:1]] * 2)
    rounds = [first, second._replace(v=np.zeros_like(second.v))]
    decoded, next_decoded = (_params_of(part, outcome.result[0]) for outcome in trial.run(rounds))
    outer_grad = _params_of(part, first.v[0])
    if not decoded.any():
        return

    # Only the error across the first payload counts, since a codec with momentum may overshoot along it.
    left_out = outer_grad - decoded * (_dot(outer_grad, decoded) / _dot(decoded, decoded))
    if _dot(left_out, left_out) < (10 * ROUNDING) ** 2 * _dot(outer_grad, outer_grad):
        return
    cosine = _cosine(next_decoded, left_out)
    by_chance = 5 / math.sqrt(left_out.size)
    if cosine < -max(0.1, by_chance):
        raise trial.fail(
            f"its next payload opposes what it has left out (cosine {cosine:.2f}), so its errors add up",
            trial.describe(rounds, 1),
            "the residual is v minus what was sent, and is added to the next v",
        )


def _make_steady_rounds(part: PartUnderTest, learners: Sequence[int]) -> list[TrialRound]:
    """Return rounds in which these learners always send the same outer gradient, with equal weights."""
    outer_grad = part.make_rounds([part.learners])[0].v[0]
    count = len(learners)
    steady = TrialRound(
        learners=tuple(learners),
        v=np.tile(outer_grad, (count, 1)),
        weights=(1.0,) * count,
        steps=(part.config.sync_interval,) * count,
        ages=(0,) * count,
    )
    return [steady] * 4


def _measure_response(trial: Trial, rounds: Sequence[TrialRound], caller: type[Caller] | None = None) -> np.ndarray:
    """Return (f(v) - f(-v)) / 2, where f is the sum of a part's results over some rounds, for all but statistics.

    Both runs have the same keys, so added noise cancels, and so does weight decay.
    """
    negated = [trial_round._replace(v=-trial_round.v) for trial_round in rounds]
    totals = []
    for inputs in (rounds, negated):
        results = [outcome.result.ravel() for outcome in trial.run(inputs, caller=caller)]
        totals.append(_params_of(trial.part, np.sum(results, axis=0)))
    return (totals[0] - totals[1]) / 2


def _params_of(part: PartUnderTest, values: np.ndarray) -> np.ndarray:
    """Return a vector (n,) in float64, without the statistics, which take a path of their own."""
    if STATISTIC in part.layout.kinds:
        values = values[~mask_statistics(part.layout, values.size)]
    return values.astype(np.float64)


def _dot(first: np.ndarray, second: np.ndarray) -> float:
    return float(np.multiply(first, second, dtype=np.float64).sum())


def _cosine(first: np.ndarray, second: np.ndarray) -> float:
    """Return the cosine of two vectors; 0 if one of them is zero."""
    lengths = math.sqrt(_dot(first, first) * _dot(second, second))
    return _dot(first, second) / lengths if lengths else 0.0


def _relative_difference(first: np.ndarray, second: np.ndarray) -> float:
    """Return the distance between two vectors over the length of the longer; 0 if both are zero."""
    difference = first - second
    largest_square = max(_dot(first, first), _dot(second, second))
    return math.sqrt(_dot(difference, difference) / largest_square) if largest_square else 0.0
