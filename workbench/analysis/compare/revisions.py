"""Caveats of runs that were trained under earlier rules of the protocol, or with an earlier inner step.

A revision is named only if it can have changed the older run. Without knowledge of a revision, it can.
"""

from collections.abc import Callable, Iterator, Sequence

from workbench.analysis.compare.injected_faults import ADDED
from workbench.analysis.compare.setting_history import SettingHistory, list_values
from workbench.analysis.compare.sides import Side, SideRun
from workbench.config.combinations import FIXED, STAR, has_rows
from workbench.config.exchanges import count_ring_learners, name_topology
from workbench.config.groups import BUILT_IN_OPTIMIZERS, CUSTOM_NUMERICS, NUMERICS_WITH_SOUND_STATISTICS
from workbench.config.keys import COMMAND, SETTINGS
from workbench.config.methods.ravnest import has_several_devices
from workbench.config.methods.salf import masks_layers
from workbench.config.registry import min_contributions
from workbench.config.requirements import ALL_GATHER, is_built_in
from workbench.config.script_limits import NUMERICS
from workbench.protocol import rules
from workbench.reporting.caveat import Caveat

_FAULT_KEYS = ("chaos", "faults.scenario", "faults.under", ADDED)
_PROTOCOL_SLOTS = tuple(
    key for key, setting in SETTINGS.items() if setting.slot and not key.startswith(("model.", "data.", "inner."))
)


def check_revisions(first: Side, second: Side) -> Iterator[Caveat]:
    """Yield a caveat for each side that has older rules or numerics than the other, if these can matter to it."""
    for side, other in ((first, second), (second, first)):
        newest_rules = max((run.rule_revision or 0 for run in other.runs), default=0)
        newest_numerics = max((run.settings.get(NUMERICS, 0) for run in other.runs), default=0)
        # Later guards refuse more, so their work in the other side may be the very difference.
        is_guarded = any(run.record.exclusions for run in other.runs)
        for older, newer in _name_older_revisions(side.runs, newest_rules, newest_numerics, is_guarded):
            text = f"{side.name} has {older} and {other.name} has {newer}, which may cause part of the difference"
            yield Caveat.from_clauses("other_revision", text, f"train {side.name} again with {newer}")


def check_against_new_runs(what_if: Side) -> Iterator[Caveat]:
    """Yield a caveat if the answers of a what-if keep rules or numerics under which a new run could end otherwise."""
    for older, newer in _name_older_revisions(what_if.runs, rules.NEWEST, CUSTOM_NUMERICS):
        text = f"the what-if has {older}, so a new run, which has {newer}, may answer differently"
        yield Caveat("other_revision", text)


def _name_older_revisions(
    runs: Sequence[SideRun], newest_rules: int, newest_numerics: int, is_guarded: bool = False
) -> Iterator[tuple[str, str]]:
    """Yield the oldest rules of some runs that can matter, with the newest, in words; then likewise the numerics."""
    known_runs = [run for run in runs if run.settings]
    older_rules = [run.rule_revision or 0 for run in known_runs if _can_rules_matter(run, newest_rules, is_guarded)]
    if older_rules:
        yield f"rule revision {min(older_rules)}", f"revision {newest_rules}"
    older_numerics = [run.settings[NUMERICS] for run in known_runs if _can_numerics_matter(run, newest_numerics)]
    if older_numerics:
        yield f"{NUMERICS} = {min(older_numerics)}", f"{NUMERICS} = {newest_numerics}"


def _can_rules_matter(run: SideRun, newest: int, is_guarded: bool) -> bool:
    """Return whether a revision after that of a run, up to ``newest``, concerns something that the run has."""
    if run.rule_revision is None:
        return False
    for revision in range(run.rule_revision + 1, newest + 1):
        conditions = _CONDITIONS.get(revision)
        if conditions is None or any(holds(run) for holds in conditions):
            return True
        if is_guarded and _has_exclusions in conditions:
            return True
    return False


def _can_numerics_matter(run: SideRun, newest: int) -> bool:
    """Return whether a ``model.numerics`` after that of a run, up to ``newest``, concerns its model or optimiser."""
    numerics = run.settings.get(NUMERICS, newest)
    if numerics >= newest:
        return False
    if run.settings.get(COMMAND):  # a script makes its own steps, and only hands over its statistics
        return numerics < NUMERICS_WITH_SOUND_STATISTICS <= newest
    if numerics == 1:
        return True
    return bool(run.settings.get("model.custom")) or run.settings.get("inner.optimizer") not in BUILT_IN_OPTIMIZERS


def can_fail(run: SideRun) -> bool:
    """Return whether a run has faults, or real processes."""
    return run.settings.get("clock") != "virtual" or any(run.settings.get(key) for key in _FAULT_KEYS)


def has_deadlines(run: SideRun) -> bool:
    """Return whether a run's merges may have left out layers that a backward pass did not reach."""
    work = run.settings.get("work", FIXED)
    try:
        return any(masks_layers(merge, work) for merge in list_values(run.settings.get("merge", "mean")))
    except ValueError:  # a stored record has the history of a changed rule only in words
        return False


def has_pipelines(run: SideRun) -> bool:
    """Return whether a run's learners may have sent activations between their stages."""
    return has_several_devices(run.settings.get("work", FIXED))


def _repeats_merges(run: SideRun) -> bool:
    """Return whether a run's learners are real ones that repeat merges, or gossip and listen for their peers."""
    if name_topology(run.settings) == ALL_GATHER and run.settings.get("clock") != "virtual":
        return True
    return bool(run.settings.get("peer_listen")) and _has_gossip(run)


def _has_gossip(run: SideRun) -> bool:
    return has_rows(name_topology(run.settings))


def _has_exclusions(run: SideRun) -> bool:
    return bool(run.record.exclusions)


def _has_custom_part(run: SideRun) -> bool:
    return any("@" in str(run.settings.get(key)) for key in _PROTOCOL_SLOTS)  # a digest follows the name of one


def _has_optax_outer(run: SideRun) -> bool:
    return "optax" in str(run.settings.get("outer"))


def _has_budget(run: SideRun) -> bool:
    return any(run.settings.get(key) for key in ("until.tokens", "until.seconds", "until.loss"))


def _has_negative_loss(run: SideRun) -> bool:
    return any(loss <= 0 for loss in run.record.curve.get("loss", ()))


def _can_change_rates(run: SideRun) -> bool:
    has_changed = any(
        isinstance(run.settings.get(key), SettingHistory) for key in ("inner.learning_rate", "outer_learning_rate")
    )
    return has_changed or run.settings.get("work", FIXED) != FIXED


def _can_resize_steps(run: SideRun) -> bool:
    """Return whether a learner's batch or accumulation may have changed in the course of a run."""
    keys = ("inner.batch_size", "inner.gradient_accumulation_steps")
    if any(isinstance(run.settings.get(key), SettingHistory) for key in keys):
        return True
    if run.settings.get("global_batch"):
        return True
    work = run.settings.get("work", FIXED)
    return not any(is_built_in(work, policy) for policy in (FIXED, "deadline", "pipeline"))


def _holds_updates(run: SideRun) -> bool:
    return run.settings.get("fold_at") == "due"


def _waits_with_rare_heartbeats(run: SideRun) -> bool:
    """Return whether learners may wait, with two heartbeats longer than the second for which METADATA always counts."""
    return run.settings.get("lead") is not None and 2 * run.settings.get("heartbeat_s", 0.0) > 1


def _has_modelled_exchange(run: SideRun) -> bool:
    return run.settings.get("clock") == "virtual" and name_topology(run.settings) != STAR


def _has_stragglers_in_data_parallel(run: SideRun) -> bool:
    """Return whether the goodput of a run counted the wait for its slowest learner as useful."""
    return bool(count_ring_learners(run.settings))


def _needs_several_contributions(run: SideRun) -> bool:
    try:
        return any(min_contributions(merge) > 1 for merge in list_values(run.settings.get("merge", "mean")))
    except ValueError:  # a stored record has the history of a changed rule only in words
        return True


_CONDITIONS: dict[int, tuple[Callable[[SideRun], bool], ...]] = {
    rules.LARGE_CHECKPOINTS: (can_fail,),
    rules.STATEFUL_PARTS: (_has_custom_part, can_fail, _has_exclusions),
    rules.EVAL_PARAMS: (_has_custom_part, _has_optax_outer),
    rules.EQUAL_PARTS: (_has_custom_part,),
    rules.MEASURED_BUDGETS: (_has_budget,),
    rules.WAITING_DONORS: (can_fail, _has_exclusions),
    rules.NEGATIVE_LOSSES: (_has_negative_loss,),
    rules.REAL_FAILURES: (can_fail,),
    rules.OWN_RATES: (_can_change_rates,),
    rules.ONE_GATE: (_needs_several_contributions, can_fail, _has_exclusions),
    rules.NO_WASTE: (_holds_updates, _waits_with_rare_heartbeats),
    rules.TRUE_COSTS: (_has_modelled_exchange,),
    rules.LASTING_CORRUPTIONS: (
        can_fail,
        _has_exclusions,
        _has_stragglers_in_data_parallel,
        has_deadlines,
        has_pipelines,
        _has_gossip,
    ),
    rules.SHARDS: (
        can_fail,
        _has_exclusions,
        _can_resize_steps,
        _repeats_merges,
        has_pipelines,
    ),
    rules.RETURNING_LEARNERS: (can_fail,),
}
"""By revision, what a run must have one of to be changed by it. A revision that is not listed can change any run."""
