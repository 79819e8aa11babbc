"""For each kind of part, a caller that passes it rounds through the engine's own functions, and keeps its states."""

import math
from collections import defaultdict
from copy import replace
from typing import Any, NamedTuple

import numpy as np

from workbench.algorithms import codecs
from workbench.algorithms.assignments import Assignment, LastMerge, LiveSettings, call_policy
from workbench.algorithms.context import LatestValues, PartContext, SteeringContext, TensorContext
from workbench.algorithms.custom_folds import FoldContext, apply_fold
from workbench.algorithms.custom_parts import RuleFailed, call_weights, weighs_by_counts, weight_rule
from workbench.algorithms.dry_run import collect_live_settings, trial_work_context
from workbench.algorithms.folds import FOLDS
from workbench.algorithms.merge_geometry import cosines
from workbench.algorithms.merging import MergeJob, MergeRow, MergeSettings, RuleCall, call_merge_rule, read_only
from workbench.algorithms.outer_schedule import scheduled_rate
from workbench.algorithms.rng import sub_seed
from workbench.algorithms.sound_values import is_sound
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.algorithms.topology import TopologyContext, plan_exchange
from workbench.algorithms.trigger import DriftContext, decision_of, reads_drift, summary_of
from workbench.config.custom_code.loading import discard_instances
from workbench.config.length import is_limit
from workbench.testing.inputs import PartUnderTest, TrialRound
from workbench.training.learner.part_contexts import encode_context, find_protected_spans

STEP_S = 0.1
ROUNDS_OF_A_BUDGET = 1000
"""Rounds that a schedule is tried for if the settings give no number."""


class RoundOutcome(NamedTuple):
    """A part's result and states after one round."""

    result: Any  # an array, or else plain Python values
    states: tuple[bytes, ...] = ()  # its packed states after the round
    rule_call: RuleCall | None = None  # of a merge rule


class _AnyLoggedValue(LatestValues):
    """Stand-in for what the run's other parts would log."""

    def __missing__(self, name: str) -> float:
        return 1.0


class Caller:
    """Base of the callers, each of which stands for a new run of ``round_count`` rounds."""

    def __init__(self, part: PartUnderTest, round_count: int) -> None:
        discard_instances()
        self.part = part
        self.round_count = round_count
        self.rounds_done = 0
        self.version = 0
        self.params = read_only(part.make_params())
        self.states: dict[int, bytes] = defaultdict(bytes)  # by learner; -1 for a state of all

    def advance(self, trial: TrialRound) -> RoundOutcome:
        """Pass the next round to the part; raise `RuleFailed` where a run would record a failure."""
        self.version += 1
        outcome = self._call(trial)
        self.rounds_done += 1
        return outcome

    def restart(self) -> None:
        """Go on as after a checkpoint: with the part loaded anew, and nothing but its packed states."""
        discard_instances()

    def _call(self, trial: TrialRound) -> RoundOutcome:
        raise NotImplementedError

    def _with_states(self, result: Any) -> RoundOutcome:
        return RoundOutcome(result, states=tuple(self.states.values()))

    def _make_context(self, learner: int = -1) -> PartContext:
        part = self.part
        layout = part.layout
        step = (self.rounds_done + 1) * part.config.sync_interval
        return PartContext(
            names=layout.names,
            shapes=layout.shapes,
            kinds=layout.kinds,
            fragment=part.fragment,
            seed=sub_seed(part.config.seed, part.key, part.fragment, self.rounds_done),
            learner=learner,
            step=step,
            version=self.version,
            elapsed=self.rounds_done / self.round_count,
            time_s=step * STEP_S,
        )

    def _make_steering_context(self, settings: LiveSettings) -> SteeringContext:
        loss = 2.0 + 3.0 / (1 + self.rounds_done)
        is_evaluated = self.rounds_done >= 2
        return SteeringContext(
            **vars(self._make_context()),
            settings=settings,
            logged=_AnyLoggedValue(),
            loss=loss,
            validation_loss=loss if is_evaluated else math.nan,
        )

    def _require_sound(self, values: np.ndarray, what: str) -> None:
        if not is_sound(values):
            raise RuleFailed(f"{self.part.location}: {what} has NaN, infinity or huge values")


class MergeCaller(Caller):
    """Caller of a part that acts in a merge, by the syncer's arithmetic.

    The result is the merged outer gradient for a merge rule, and otherwise the step that the params have made.
    """

    def __init__(self, part: PartUnderTest, round_count: int) -> None:
        super().__init__(part, round_count)
        self._arithmetic = self._build_arithmetic()
        self._arithmetic.install(part.fragment, version=0, theta=self.params)
        self._rule_call: RuleCall | None = None

    def _build_arithmetic(self) -> SyncerArithmetic:
        fragmentation = self.part.fragmentation
        initial = [np.zeros(size, np.float32) for size in fragmentation.sizes]
        arithmetic = SyncerArithmetic(fragmentation, initial, update_codec=self.part.values["update_codec"])
        if self.part.key == "merge":
            arithmetic.before_job = self._keep_rule_call
        return arithmetic

    def _keep_rule_call(self, job: MergeJob) -> None:
        self._rule_call = call_merge_rule(job)

    def _list_base_versions(self, newest: int) -> range:
        return range(max(newest - self.part.oldest_age, 0), newest + 1)

    def restart(self) -> None:
        super().restart()
        fragment = self.part.fragment
        old = self._arithmetic
        self._arithmetic = self._build_arithmetic()
        self._arithmetic.install(fragment, self.version, old.theta(fragment), old.outer_state(fragment))
        for version in self._list_base_versions(self.version):
            self._arithmetic.add_base(fragment, version, old.anchor(fragment, version).copy())

    def _call(self, trial: TrialRound) -> RoundOutcome:
        fragment = self.part.fragment
        arithmetic = self._arithmetic
        arithmetic.keep_bases(fragment, self._list_base_versions(self.version - 1))

        rows = []
        for row, learner in enumerate(trial.learners):
            base_version = self.version - 1 - trial.ages[row]
            values = arithmetic.anchor(fragment, base_version) - trial.v[row]
            rows.append(MergeRow(learner, values, trial.weights[row], base_version, trial.steps[row]))

        before = arithmetic.theta(fragment).copy()
        info = arithmetic.merge(fragment, self.version, rows, self._make_settings())
        arithmetic.commit(fragment, self.version)
        self._require_sound(arithmetic.theta(fragment), "the next version of the params")

        states = (bytes(info.memory),)
        if self._rule_call is not None:
            return RoundOutcome(self._rule_call.delta, states, self._rule_call)
        return RoundOutcome(before - arithmetic.theta(fragment), states)

    def _make_settings(self) -> MergeSettings:
        values = self.part.values
        ctx = self._make_context()
        learning_rate = values["outer_learning_rate"]
        if isinstance(learning_rate, str):
            learning_rate = scheduled_rate(learning_rate, self.rounds_done, ctx)
        return MergeSettings(
            merge=values["merge"],
            outer=values["outer"],
            outer_learning_rate=learning_rate,
            outer_momentum=values["outer_momentum"],
            anchor="base",
            correct=values["correct"],
            shaped=True,
            seed=values["seed"],
            round=ctx.step,
            elapsed=ctx.elapsed,
            time_s=ctx.time_s,
        )


class CodecCaller(Caller):
    """Caller of a codec. The result is the outer gradients (learner, n) as the syncer decodes them."""

    _has_restarted = False

    def restart(self) -> None:
        super().restart()
        self._has_restarted = True

    def _call(self, trial: TrialRound) -> RoundOutcome:
        part = self.part
        layout = part.layout
        base = self.params
        spans = find_protected_spans(part.config, layout)
        now = self._make_context()

        payloads = []
        for learner, outer_grad, age in zip(trial.learners, trial.v, trial.ages, strict=True):
            ctx = encode_context(
                part.config,
                layout,
                part.fragment,
                learner,
                n=now.step,
                base_version=self.version - 1 - age,
                time_s=now.time_s,
                elapsed=now.elapsed,
                run_seed=part.config.seed,
            )
            state = self.states[learner]
            encoded = codecs.encode_contribution(part.fragment, base - outer_grad, base, part.text, state, ctx, spans)
            self.states[learner] = encoded.memory
            payloads.append(encoded.payload)

        if self._has_restarted:  # on real processes, the syncer shares no variable with the learner that has encoded
            discard_instances()
            self._has_restarted = False
        tensors = TensorContext(layout.names, layout.shapes, layout.kinds)
        decoded = np.stack([codecs.decode(part.fragment, payload, base, part.text, tensors) for payload in payloads])
        self._require_sound(decoded, "a decoded contribution")
        return self._with_states(base - decoded)


class WeightsCaller(Caller):
    """Caller of a weight rule, with a state for each learner."""

    def _call(self, trial: TrialRound) -> RoundOutcome:
        part = self.part
        weights = []
        for learner, steps, age in zip(trial.learners, trial.steps, trial.ages, strict=True):
            counts = (steps, steps * part.tokens_per_step, age)
            if weighs_by_counts(part.text):
                weight = weight_rule(part.text)(*counts)
            else:
                ctx = self._make_context(learner)
                ctx = replace(ctx, seed=sub_seed(ctx.seed, "learner", learner))
                weight, self.states[learner] = call_weights(part.spec, counts, ctx, self.states[learner])
            weights.append(weight)
        return self._with_states(weights)


class TopologyCaller(Caller):
    """Caller of a topology. The result is its mixing and its traffic."""

    def _call(self, trial: TrialRound) -> RoundOutcome:
        no_instance = -1
        nbytes = self.params.nbytes
        rows = [
            (learner, weight, no_instance, nbytes)
            for learner, weight in zip(trial.learners, trial.weights, strict=True)
        ]
        exchange = plan_exchange(self.part.text, TopologyContext.of(rows, self._make_context()), self.states[-1])
        self.states[-1] = exchange.memory
        mixing = [np.asarray(field).tolist() for field in exchange.mixing or ()]
        return self._with_states([mixing, exchange.traffic])


class TriggerCaller(Caller):
    """Caller of a trigger, and of its ``summarize`` in each learner. A declined round makes no version."""

    def _call(self, trial: TrialRound) -> RoundOutcome:
        text = self.part.text
        summaries = []
        if reads_drift(text):
            last_update = None
            if self.version > 1:
                last_update = read_only(-trial.v.mean(axis=0))
            seed = sub_seed(self.part.config.seed, "summarize", self.part.fragment)
            for learner, outer_grad in zip(trial.learners, trial.v, strict=True):
                shared = replace(self._make_context(learner), seed=seed)
                ctx = DriftContext(**vars(shared), last_update=last_update)
                summary, self.states[learner] = summary_of(text, -outer_grad, ctx, self.states[learner])
                summaries.append(summary)

        steering = self._make_steering_context(collect_live_settings(self.part.values))
        merges, self.states[-1] = decision_of(text, summaries, steering, self.states[-1])
        if not merges:
            self.version -= 1
        return self._with_states([summaries, merges])


class FoldCaller(Caller):
    """Caller of a fold. The learners that have missed a round take in its update too."""

    def _call(self, trial: TrialRound) -> RoundOutcome:
        part = self.part
        base = self.params
        mean_outer_grad = trial.v.mean(axis=0)
        update = read_only(base - mean_outer_grad)

        folded = []
        for learner in part.learners:
            shared = vars(self._make_context(learner))
            if learner in trial.learners:
                row = trial.learners.index(learner)
                outer_grad = trial.v[row]
                sent = read_only(base - outer_grad)
                delay_steps = self.rounds_done % 2  # without overlap, a learner makes no step before the update
                delay_steps += trial.ages[row] * part.config.sync_interval
                local = sent - np.float32(0.25 * delay_steps) * outer_grad
                ctx = FoldContext(**shared, base=base, sent=sent, delay=delay_steps)
            else:
                local = base - np.roll(mean_outer_grad, 1)
                ctx = FoldContext(**shared, base=base, sent=None)

            if part.text in FOLDS:
                params = FOLDS[part.text](local, update, ctx.reference, part.values["fold_alpha"])
            else:
                params, self.states[learner] = apply_fold(part.text, local, update, ctx, self.states[learner])
            folded.append(params.copy())
        self.params = update
        return self._with_states(np.stack(folded))


class WorkCaller(Caller):
    """Caller of a work policy: whenever a learner joins, and after each merge. It follows the policy's decisions."""

    def __init__(self, part: PartUnderTest, round_count: int) -> None:
        super().__init__(part, round_count)
        self._settings = collect_live_settings(part.values)
        self._assignments: dict[int, Assignment] = {}
        self._step_s: dict[int, float] = {}  # of the connected learners

    def _call(self, trial: TrialRound) -> RoundOutcome:
        self._step_s = {learner: STEP_S for learner in self._step_s if learner in trial.learners}
        decisions = []
        for learner in trial.learners:
            if learner not in self._step_s:
                self._step_s[learner] = math.nan
                decisions.append(self._ask(last_merge=None))

        self._step_s = {learner: STEP_S * (1 + learner / 4) for learner in trial.learners}
        decisions.append(self._ask(_summarize_merge(trial)))
        return self._with_states(decisions)

    def _ask(self, last_merge: LastMerge | None) -> Any:
        learners = tuple(sorted(self._step_s))
        first = trial_work_context(self.part.values)
        steering = self._make_steering_context(self._settings)
        if last_merge is None:
            steering = replace(steering, names=(), shapes=(), kinds=(), fragment=-1)
            if not self.rounds_done:
                steering = replace(steering, step=0, version=0, time_s=0.0, loss=math.nan, logged=LatestValues())

        ctx = replace(
            first,
            **vars(steering),
            learners=learners,
            assignments=tuple(self._assignments.get(learner, first.assignments[0]) for learner in learners),
            step_s=tuple(self._step_s[learner] for learner in learners),
            merges=self.rounds_done + (last_merge is not None),
            last_merge=last_merge,
        )
        decision = call_policy(self.part.text, ctx, self.states[-1])
        if decision.memory:  # a call that returns no state keeps it
            self.states[-1] = decision.memory
        self._assignments.update(zip(learners, decision.assignments, strict=True))
        self._settings = self._settings.changed(decision.settings)
        return decision.assignments, decision.settings


def _summarize_merge(trial: TrialRound) -> LastMerge:
    """Return what a work policy is told of a round's weighted mean."""
    v = trial.v.astype(np.float64)
    mean = np.average(v, axis=0, weights=trial.weights)
    squared_norms = np.square(v).sum(axis=1)
    squared_norm_of_mean = float(np.square(mean).sum())
    dots_with_mean = (v * mean).sum(axis=1)
    return LastMerge.of(
        learners=trial.learners,
        weights=trial.weights,
        norms=np.sqrt(squared_norms).tolist(),
        merged_norms=[math.sqrt(squared_norm_of_mean)] * len(v),
        ages=trial.ages,
        steps=trial.steps,
        cosines=cosines(list(trial.weights), squared_norms.tolist(), dots_with_mean.tolist(), squared_norm_of_mean),
    )


class ScheduleCaller(Caller):
    """Caller of a schedule, whose calls are spread from the run's first round to its last."""

    def _call(self, trial: TrialRound) -> RoundOutcome:
        rounds = self.part.config.rounds
        has_budget = not is_limit(rounds)
        if has_budget:
            rounds = ROUNDS_OF_A_BUDGET
        count = self.rounds_done * (rounds - 1) // (self.round_count - 1)
        elapsed = count / (rounds - 1) if has_budget else count / rounds  # a budget's last rounds have 1
        return RoundOutcome(scheduled_rate(self.part.text, count, replace(self._make_context(), elapsed=elapsed)))


CALLERS: dict[str, type[Caller]] = {
    "trigger": TriggerCaller,
    "codec": CodecCaller,
    "weights": WeightsCaller,
    "topology": TopologyCaller,
    "correct": MergeCaller,
    "merge": MergeCaller,
    "outer": MergeCaller,
    "outer_learning_rate": ScheduleCaller,
    "update_codec": MergeCaller,
    "work": WorkCaller,
    "fold": FoldCaller,
}
"""The caller of each kind of part, by the key of its setting, in the order of a round."""
