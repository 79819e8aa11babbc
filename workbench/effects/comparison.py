"""One change of a run with the pairs that it has so far, and what they show."""

import logging
import math
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import xarray as xr

from workbench.analysis.tables import unit_of
from workbench.config.capabilities import steps_in_process
from workbench.config.settings_text import describe_settings
from workbench.effects.band import estimate_band
from workbench.effects.caveats import find_caveats
from workbench.effects.codes import LEVEL, OUTDATED
from workbench.effects.design import Design
from workbench.effects.differences import compute_differences
from workbench.effects.equivalents import Calibration, add_equivalents
from workbench.effects.findings import CostBand, CostRow, EffectFinding, write_finding
from workbench.effects.grammar import state_claim
from workbench.effects.gravest_caveat import label_gravest_caveat
from workbench.effects.incidents import changes_settings, identify_incident
from workbench.effects.job import EffectJob
from workbench.effects.outer_steps import compare_outer_steps
from workbench.effects.result import CAVEAT_PREFIX, Effect
from workbench.effects.shared_arms import find_shared_arms, specify_unchanged_arm
from workbench.effects.store import (
    UNCHANGED,
    UNRECORDED,
    ArmCurve,
    Pair,
    list_inputs,
    set_outdated_pairs_aside,
    write_pair,
)
from workbench.effects.subjects import EffectSubject, name_subject
from workbench.effects.wording import describe_change, summarize_cost
from workbench.effects.workers import estimate_workload
from workbench.health.failure_warnings import FailureWarner
from workbench.protocol.records import Kind
from workbench.replay.what_if.incidents.live_changes import RecordedChange
from workbench.replay.what_if.parent import ParentRun
from workbench.replay.what_if.plan import WhatIfPlan
from workbench.replay.what_if.side_effects import changes_merge_rule, find_side_effects
from workbench.reporting.caveat import join_caveats
from workbench.reporting.result_table import ResultRow
from workbench.sweeps.inputs import devices_of
from workbench.tape.validity import (
    ARITHMETIC,
    DEVICES,
    UNKNOWN,
    changed_inputs,
    inputs_text,
    mixed_inputs,
    outdated_text,
    refuse_mixed,
)

logger = logging.getLogger(__name__)


class PairedComparison(NamedTuple):
    """A planned question, and its finished pairs."""

    plan: WhatIfPlan
    job: EffectJob
    pairs: dict[int, Pair]  # by number; changed in place, so that copies of the comparison see new pairs too
    calibration: Calibration = Calibration()
    level: float = LEVEL  # coverage of its intervals
    shared_arms: Mapping[int, ArmCurve] = {}  # the unchanged arms of missing pairs, from other questions

    @property
    def design(self) -> Design:
        return self.job.design

    @property
    def inputs(self) -> dict[str, str]:
        """The inputs of the pairs. One in which they differ, as after two calls at once, is unknown."""
        inputs_by_arm = list_inputs(self.pairs.values())
        inputs: dict[str, str] = {}
        for arm_inputs in inputs_by_arm:
            inputs.update(arm_inputs)

        has_arm_without_record = not all(inputs_by_arm)
        has_user_code = bool(self.job.files.sources) or not steps_in_process(self.plan.config)
        if has_arm_without_record and has_user_code:
            inputs |= UNRECORDED
        for name in mixed_inputs(inputs_by_arm):
            inputs[name] = UNKNOWN
        return inputs

    def choose_pairs_to_train(self, pair_count: int, on: str = "") -> list[int]:
        """Return the numbers that must be trained to have so many valid pairs. Outdated pairs are forgotten first.

        ``on`` is ``"ray"``, or empty for this machine. Pairs from other devices than it has are outdated too.
        """
        if pair_count and self.pairs:
            changed_names = self._find_changed_inputs(pair_count, on)
            if changed_names:
                logger.info("the stored pairs are trained anew, since %s may have changed", inputs_text(changed_names))
                self.pairs.clear()
        return [number for number in range(pair_count) if number not in self.pairs]

    def share_arms(self, pair_numbers: Sequence[int]) -> PairedComparison:
        """Return a copy whose job skips those unchanged arms of these pairs that other questions have stored.

        The unchanged arms that it does train on this machine can be shared in turn.
        """
        devices = devices_of(estimate_workload(self.plan))
        shared_arms = find_shared_arms(Path(self.job.run), self.plan, self.design, pair_numbers, devices)
        spec = specify_unchanged_arm(self.plan, self.design)
        job = self.job._replace(spec=spec, shared_pairs=frozenset(shared_arms))
        return self._replace(job=job, shared_arms=shared_arms)

    def complete_pair(self, pair_number: int, trained_arms: Pair) -> Pair:
        """Return the trained arms of a pair together with its shared one, if it has any."""
        if pair_number in self.shared_arms:
            return trained_arms | {UNCHANGED: self.shared_arms[pair_number]}
        return trained_arms

    def store_pair(self, pair_number: int, trained_arms: Pair) -> EffectFinding:
        """Add a finished pair here and in the run's folder; store and return the finding of all pairs so far.

        It raises `ConfigError` if the pair has other inputs than the earlier ones.
        """
        run = Path(self.job.run)
        pair = self.complete_pair(pair_number, trained_arms)
        refuse_mixed(list_inputs([*self.pairs.values(), pair]))
        if not self.pairs:  # the folder may still hold pairs that were forgotten as outdated
            set_outdated_pairs_aside(run, self.design.key, pair)
        write_pair(run, self.design.key, self.design.subject, pair_number, pair)
        self.pairs[pair_number] = pair
        return self.store_finding()

    def store_finding(self, pair_count: int = 0) -> EffectFinding:
        """Store the finding of the first so many pairs, or with 0 of all, for the run's timelines; return it."""
        finding = self._replace(pairs=self._select_pairs(pair_count)).build_finding()
        if not self.plan.question.calibrates:  # nobody has asked that question
            write_finding(Path(self.job.run), self.design.key, finding)
        return finding

    def build_effect(self, pair_count: int = 0) -> Effect:
        """Return the differences, equivalents and caveats of the first so many pairs, or with 0 of all."""
        pairs = self._select_pairs(pair_count)
        dataset = compute_differences(self.design, pairs, unit_of(self.plan.parent.tape))
        dataset.coords["side_effects"] = find_side_effects(self.plan).describe(self._find_step_ratio(dataset))
        dataset.coords["only_faults"] = not changes_settings(self.plan)
        dataset = add_equivalents(dataset, pairs, self.calibration)

        attrs: dict[str, str | float] = {"run": self.job.run, "level": self.level}
        changed_names = changed_inputs(self.inputs)
        if changed_names:
            attrs[CAVEAT_PREFIX + OUTDATED] = outdated_text(changed_names)
        caveats = find_caveats(self.plan, self.design, self.job.measured, pairs)
        for caveat in join_caveats(caveats):
            attrs[CAVEAT_PREFIX + caveat.code] = caveat.text
        return Effect(dataset.data_vars, dataset.coords, attrs)

    def warn_of_failed_parts(self, pair_count: int, warner: FailureWarner) -> None:
        """Warn of the parts that failed in the first so many pairs, or with 0 in all, whether new or stored."""
        for number, pair in self._select_pairs(pair_count).items():
            for name, arm in pair.items():
                extent = f"It failed in the {name} arm of pair {number} of an effect on {self.job.run}"
                for line in arm.tracebacks:
                    warner.warn_of_part(line, extent, partial(arm.tracebacks.get, line))

    def build_finding(self) -> EffectFinding:
        """Return what a timeline shows of all finished pairs. Without any, its sentence and summary are empty."""
        parent = self.plan.parent
        design = self.design
        incident, subject = _name_for_timeline(self.plan)
        effect = self.build_effect()
        description = describe_change(effect.assign_coords(change=subject.phrase))
        shown = description._replace(caveats=effect.caveats)
        is_outdated = any(caveat.code == OUTDATED for caveat in effect.caveats)

        sentence = ""
        summary = ""
        if self.pairs:
            sentence = state_claim(description.claim, is_outdated=is_outdated)
            summary = summarize_cost(effect)

        return EffectFinding(
            run_id=parent.header["run_id"],
            epoch=_find_epoch_of_last_merge(parent),
            incident=incident,
            name=subject.name,
            sentence=sentence,
            summary=summary,
            step_ratio=self._find_step_ratio(effect),
            gravest_caveat=label_gravest_caveat(effect.caveats),
            rows=[_convert_to_cost_row(row) for row in description.table.rows],
            notes=list(description.notes),
            basis=description.basis,
            caveats=[caveat.text for caveat in (*shown.first_caveats, *shown.last_caveats)],
            pairs=len(self.pairs),
            horizon=design.horizon,
            is_whole=parent.is_closed and design.reaches_end_of_tape and not design.while_it_lasted,
            level=self.level,
            while_it_lasted=design.while_it_lasted,
            inputs=self.inputs,
            is_outdated=is_outdated,
            band=self.build_band(in_training={}),
        )

    def build_band(self, in_training: Mapping[int, Pair]) -> CostBand:
        """Return the cost over the finished pairs, and over those ``in_training`` as far as both of their arms are."""
        return estimate_band(self.design, self.pairs, in_training, self.level)

    def _find_step_ratio(self, effect: xr.Dataset) -> float | None:
        """Return the outer step's length with the subject over that without it; None unless the settings bear on it."""
        if find_side_effects(self.plan).step_length or changes_merge_rule(self.plan):
            return compare_outer_steps(effect)
        return None

    def _select_pairs(self, pair_count: int) -> dict[int, Pair]:
        """Return the finished pairs with numbers below ``pair_count``; for 0, as in `workbench.effect`, all."""
        if pair_count == 0:
            return dict(self.pairs)
        return {number: pair for number, pair in self.pairs.items() if number < pair_count}

    def _find_changed_inputs(self, pair_count: int, on: str) -> list[str]:
        """Return the names of the inputs that keep the stored pairs from serving a call for so many ``on`` a place."""
        devices = devices_of(estimate_workload(self.plan), on)
        needs_new_pairs = any(number not in self.pairs for number in range(pair_count))
        if needs_new_pairs and not self.inputs:
            return [ARITHMETIC]  # pairs without a record are served, but new ones cannot join them
        return changed_inputs(self.inputs, {DEVICES: devices})


def _name_for_timeline(plan: WhatIfPlan) -> tuple[str, EffectSubject]:
    """Return the `EffectFinding.incident` of a question, and its subject.

    The cost of one incident is drawn at that incident, so its name needs no time. Any other question is known by its
    words.
    """
    subject = name_subject(plan)
    left_out = plan.incidents.removed
    if not subject.happened or len(left_out) > 1:
        return subject.phrase, subject
    (incident,) = left_out
    name = incident.name
    if isinstance(incident, RecordedChange):
        name = name._replace(target=describe_settings(incident.values))
    return identify_incident(plan.parent, incident), subject._replace(name=name.short)


def _find_epoch_of_last_merge(parent: ParentRun) -> int:
    epochs = (record.epoch for record in reversed(parent.records) if record.kind == Kind.MERGED)
    return next(epochs, 0)


def _convert_to_cost_row(row: ResultRow) -> CostRow:
    interval = (_keep_finite(row.difference), _keep_finite(row.low), _keep_finite(row.high))
    return CostRow(span=row.name, outcome=row.outcome, interval=interval)


def _keep_finite(value: float) -> float | None:
    return value if math.isfinite(value) else None
