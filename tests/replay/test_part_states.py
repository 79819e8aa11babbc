"""State and context of every kind of part, through kills, restarts, resumes, replays and forks.

The parts assert what they are given, so a lost state shows as a failure on the tape.
"""

import numpy as np
import pytest

import workbench as wb
from tests.replay.runs import SECOND, config_of, live, replayed
from workbench.algorithms.codecs import load_codec
from workbench.algorithms.context import trial_context
from workbench.algorithms.custom_parts import RuleFailed
from workbench.algorithms.part_loading import load_parts
from workbench.algorithms.trigger import SUMMARY, SUMMARY_OF, DriftContext, decision_of, lost_variable
from workbench.analysis.metrics.incidents import functions_failed
from workbench.analysis.tables import tables_of
from workbench.config import RunConfig, flatten
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind, failure_of, process_of
from workbench.replay.machines import Rerun
from workbench.replay.what_if.changes import resolve_changes
from workbench.tape.ledger.incremental import Ledger

ROUNDS = 24
KILL = Fault("kill", SECOND, learner=1, for_ns=SECOND // 2)
RESTART = Fault("kill_syncer", 2 * SECOND, for_ns=SECOND // 3)


@pytest.fixture
def config(corpus_path):
    return config_of(corpus_path, rounds=ROUNDS, fragments=2)


def counted(ctx, count):
    """Return the next state of a part that is called once for each version."""
    assert count == ctx.version - 1 and ctx.names and ctx.step > 0 and 0 <= ctx.elapsed < 1
    return count + 1


def counting_rule(v, w, ctx, state=0):
    return (1 - ctx.elapsed / 2) * w @ v, counted(ctx, state)


def counting_outer(theta, delta, ctx, state=0):
    return theta - delta, counted(ctx, state)


def counting_correction(v, ctx, state=0):
    return v, counted(ctx, state)


def counting_weights(steps, tokens, age, ctx, state=0):
    return len(ctx.names) + state + ctx.learner, counted(ctx, state)


def counting_fold(local, update, ctx, state=0):
    return update + (local - update) / (2 + state + ctx.step), counted(ctx, state)


def counting_topology(ctx, state=0):
    return np.roll(np.eye(len(ctx.learners)), state, axis=1), counted(ctx, state)


def counting_codec():
    return (lambda v, ctx, state=0: (v.tobytes(), counted(ctx, state))), (lambda data, n: data.view(np.float32))


def growing(ctx, state=0):
    """Merge after 1, 2, 3, ... sync intervals."""
    waited = state + 1
    return (True, 0) if waited >= ctx.version else (False, waited)


def every_third():
    summaries_made = 0
    decisions = []

    def summarize(drift, state=0):
        nonlocal summaries_made
        summaries_made += 1
        return [summaries_made, state + 1], state + 1

    def should_merge(summaries):
        decisions.append(len(summaries))
        return len(decisions) % 3 == 0

    return summarize, should_merge


def sparta(local, update, ctx, *, share=0.05):
    return np.where(np.random.default_rng(ctx.key).random(local.size) < share, update, local)


def disturbed(config, folder, faults=(RESTART,)):
    """Return a run with faults and a return to a checkpoint, after checking that it replays."""
    run = live(config, faults, checkpoints=folder, wanted=[1.7], losses=[(3.6, 0.5, True)])
    assert run.records[-1].epoch == 1 and not any(map(failure_of, run.records))
    report = replayed(run)
    assert report.bit_exact, report.first_difference
    rerun = Rerun(run.config, run.records, layouts=run.program.fragmentation.layouts())
    assert rerun.run(run.inputs).first_difference is None
    return run


def merged_rounds(run):
    return sorted({r.round for r in run.records if r.kind == Kind.MERGED and r.fragment == 0})


COUNTING = {
    "merge": counting_rule,
    "outer": counting_outer,
    "correct": counting_correction,
    "weights": counting_weights,
    "codec": counting_codec,
    "fold": counting_fold,
}


def test_states_outlast_a_restart_and_a_resume(config, tmp_path):
    in_lock_step = config.set(quorum=3, lead=0, **COUNTING)
    assert disturbed(in_lock_step, tmp_path).digest == live(in_lock_step).digest


def test_a_sync_interval_grows_under_gossip_and_faults(config, tmp_path):
    gossip = config.set(method="factored_gossip").set(rounds=12, topology=counting_topology, trigger=growing)
    assert merged_rounds(disturbed(gossip, tmp_path, (KILL, RESTART))) == [4, 12, 24, 40, 48]


def test_a_triggers_variables_are_state_and_die_with_their_learner(config, tmp_path):
    run = disturbed(config.set(trigger=every_third, lead=0), tmp_path, (KILL, RESTART))
    assert merged_rounds(run) == [12, 24, 36, 48]

    def counts(learner):
        metrics = (r.detail.get("measures", {}) for r in run.records if r.process == process_of(learner))
        summaries = [of_step[SUMMARY] for of_step in metrics if of_step.get(SUMMARY_OF, [1])[0] == 0]
        assert all(variable == state for variable, state in summaries)
        return [state for _, state in summaries]

    assert counts(0).count(1) == 1 and counts(1).count(1) > 1


def test_a_stale_contribution_is_discounted_and_counts_once(config):
    def halved(steps, tokens, age, state=1):
        return state * 0.5**age, state + 1

    run = live(config.set(method="async_local_sgd").set(rounds=9, weights=halved))
    details = [r.detail for r in run.records if r.kind == Kind.MERGED and r.detail["learners"] == [1]]
    assert [detail.get("fresh_weights", detail["weights"]) for detail in details] == [[1], [2], [3]]
    assert details[-1]["scale"] == details[-1]["weights"][0] / 3 < 1


def test_a_longer_run_tells_its_parts_another_progress_from_the_start(config):
    parents = [config, config.set(merge=counting_rule)]
    assert [resolve_changes(parent, {"rounds": 2 * ROUNDS}).from_start for parent in parents] == [False, True]


def test_a_codec_that_changes_its_factory_is_refused():
    def tallying():
        sizes = []
        return (lambda v: sizes.append(v.size) or v.tobytes()), (lambda data, n: data.view(np.float32))

    codec = RunConfig(codec=tallying).codec
    with pytest.raises(wb.ConfigError, match="sizes"):
        load_parts({"codec": codec})
    load_codec(codec, is_stored=True)


def test_a_variable_that_no_state_can_hold_is_named():
    def by_set():
        seen = set()
        return (lambda drift: 0), (lambda summaries: seen.add(len(seen)) or True)

    ctx = DriftContext(**vars(trial_context(4)), last_update=None)
    lost = [lost_variable(RunConfig(trigger=part).trigger, np.ones(4), ctx, ctx) for part in (every_third, by_set)]
    assert lost == ["", "seen"]
    with pytest.raises(wb.ConfigError, match="seen"):
        load_parts(flatten(RunConfig(trigger=by_set)))


def test_a_state_on_the_tape_is_small():
    with pytest.raises(RuleFailed, match="16,384"):
        decision_of(RunConfig(trigger=lambda state: (True, np.zeros(5000))).trigger, [], trial_context(4))


def merge_digests(records):
    return [r.digest for r in records if r.kind == Kind.MERGED]


def test_sparta_with_all_params_is_local_adam(config):
    local_adam = config.set(method="local_adam").set(rounds=4)
    sparse = local_adam.set(fold=sparta)
    assert live(sparse.set({"fold.share": 1.0})).digest == live(local_adam).digest != live(sparse).digest


def test_a_custom_fold_is_switched_live_and_its_tokens_are_blended(config):
    changes = [(0.7, {"fold": RunConfig(fold=sparta).fold}), (2.0, {"fold.share": 0.5}), (3.5, {"fold": "overwrite"})]
    run = live(config, [KILL], changes)
    rules = {r.reason.partition("@")[0] for r in run.records if r.kind == Kind.UPDATE_FOLDED}
    assert rules == {"overwrite", "sparta(share=0.05)", "sparta(share=0.5)"} and replayed(run).bit_exact
    ledger = Ledger(config.learners, run.program.fragmentation.sizes)
    for record in run.records:
        ledger.apply(record)
    ledger.check()
    assert list(ledger.by_reason()["blended"]) == ["custom"]


def test_a_failed_fold_overwrites_and_a_what_if_mends_it(config, tmp_path):
    def too_short(local, update, *, keeps_steps=False):
        return update[1:]

    short = config.set(rounds=8)
    with pytest.warns(wb.PartFailedWarning, match="too_short"):
        run = wb.train_virtual(short, tmp_path / "run", fold=too_short)
    (failure,) = functions_failed(tables_of(run.tape))
    assert failure["place"].startswith("too_short, line ") and run.digest == live(short).digest
    assert wb.replay(run.path).report.bit_exact
    mended = wb.what_if(run.path, {"fold": sparta}, out=tmp_path / "mended").tape.wb.records()
    assert not any(map(failure_of, mended))
    assert merge_digests(mended) == merge_digests(live(short.set(fold=sparta)).records)


def test_fold_alpha_keeps_its_dotted_spelling():
    assert RunConfig().set({"fold": "blend", "fold.alpha": 0.25}).fold_alpha == 0.25
