from collections.abc import Iterable
from pathlib import Path

import numpy as np
import pytest

from tests.replay.runs import config_of as small_config
from tests.replay.runs import live, replayed
from tests.virtual.worlds import SECOND, config_of, of_kind, world_of
from workbench.analysis.metrics import ledger
from workbench.analysis.tables import tables_of_records
from workbench.cli.main import main
from workbench.config import ConfigError, RunConfig
from workbench.faults.kinds import Fault
from workbench.protocol.events import SettingsRequested, StopRequested
from workbench.protocol.records import Kind, Record
from workbench.replay.exact import replay
from workbench.replay.machines import rerun_machines
from workbench.tape import open_tape
from workbench.virtual.resume import resume_virtual
from workbench.virtual.train import train_virtual
from workbench.virtual.world import World

CONFIG = config_of({"start_s": 0.2}, learners=3, rounds=80, sync_interval=6, fragments=6, overlap=2)
KILLED = (Fault("kill_syncer", 3 * SECOND, for_ns=SECOND // 2),)


def ended(config: RunConfig, faults: tuple[Fault, ...] = ()) -> World:
    world = world_of(config, faults)
    world.run(until_ns=200 * SECOND)
    assert not world.failed
    return world


@pytest.mark.parametrize("faults", [(), KILLED])
def test_a_run_ends_once_its_tokens_are_processed(faults: tuple[Fault, ...]) -> None:
    """Steps have 512 tokens; the learners stop so that the last of them uses up the budget."""
    world = ended(CONFIG.ending_at(tokens=100_000), faults)
    tokens = sum(r.tokens for r in of_kind(world, Kind.STEP_ENDED))
    assert world.finished == "tokens" and 100_000 <= tokens <= 100_000 + 512


@pytest.mark.parametrize("faults", [(), KILLED])
def test_a_run_ends_when_its_seconds_are_over(faults: tuple[Fault, ...]) -> None:
    world = ended(CONFIG.ending_at(seconds=7.5), faults)
    [began] = of_kind(world, Kind.ROUNDS_BEGAN)
    [over] = of_kind(world, Kind.RUN_ENDED)
    assert over.reason == "seconds" and 7.5 <= (over.time_ns - began.time_ns) / SECOND < 8.0


def test_a_time_below_a_nanosecond_is_still_a_limit() -> None:
    assert ended(CONFIG.ending_at(seconds=1e-10)).finished == "seconds"


def test_the_first_limit_counts() -> None:
    assert ended(CONFIG.set({"until.tokens": 10**9, "until.seconds": 1e6}, rounds=10)).finished == "rounds"
    assert ended(CONFIG.ending_at(tokens=1e9, seconds=2)).finished == "seconds"


def last_rounds(world: World) -> list[Record]:
    return [record for record in of_kind(world, Kind.GRACE_ENDED) if record.reason == "last_round"]


def unmerged_at_end(world: World, learners: Iterable[int]) -> list[tuple[int, int]]:
    """Return each learner and fragment with steps that were neither merged nor overwritten by a fold."""
    merged_steps = {}
    for merge in of_kind(world, Kind.MERGED):
        for learner, step in zip(merge.detail["learners"], merge.detail["steps_captured"], strict=True):
            merged_steps[learner, merge.fragment] = step

    unmerged = []
    for learner in learners:
        state = world.learners[learner].machine.state
        for fragment, steps in enumerate(state.c_steps):
            if steps and merged_steps.get((learner, fragment)) != state.n:
                unmerged.append((learner, fragment))
    return unmerged


@pytest.mark.parametrize("method", ["decoupled", "diloco", "async_local_sgd", "fedbuff"])
@pytest.mark.parametrize("kind", ["kill", "cut", "cut_up", "cut_down", "stall"])
def test_a_learner_that_fails_in_the_last_step_does_not_hold_up_the_others_work(method: str, kind: str) -> None:
    config = CONFIG.set(method=method).ending_at(tokens=3 * 512 * 27)
    healthy = ended(config)
    assert unmerged_at_end(healthy, range(3)) == []

    fails_ns = of_kind(healthy, Kind.STEP_ENDED)[-1].time_ns - SECOND // 20
    lasts_ns = 100 * SECOND if kind == "stall" else 0
    world = ended(config, (Fault(kind, fails_ns, learner=2, for_ns=lasts_ns),))
    [over] = of_kind(world, Kind.RUN_ENDED)
    assert over.reason == "tokens" and over.time_ns - fails_ns < 3 * world.fixed.heartbeat_limit_ns
    assert unmerged_at_end(world, range(2)) == []


def test_a_syncer_that_dies_in_the_last_rounds_finishes_them_after_its_restart() -> None:
    config = CONFIG.ending_at(tokens=3 * 512 * 27)
    healthy = ended(config)
    second_last_round = last_rounds(healthy)[1]
    world = ended(config, (Fault("kill_syncer", second_last_round.time_ns + 1, for_ns=SECOND // 2),))
    assert len(of_kind(world, Kind.SYNCER_STARTED)) == 2 and world.finished == "tokens"
    assert len(of_kind(world, Kind.STEP_ENDED)) == len(of_kind(healthy, Kind.STEP_ENDED))
    assert unmerged_at_end(world, range(3)) == []


def test_learners_stop_at_the_budget_while_they_do_not_hear_their_syncer() -> None:
    config = CONFIG.ending_at(tokens=3 * 512 * 40)
    world = ended(config, (Fault("kill_syncer", 3 * SECOND, for_ns=10 * SECOND),))
    tokens = sum(step.tokens for step in of_kind(world, Kind.STEP_ENDED))
    assert abs(tokens - config.until.tokens) <= 3 * 512 and unmerged_at_end(world, range(3)) == []


def test_under_a_budget_of_time_the_schedule_follows_the_time_and_the_last_work_is_merged() -> None:
    world = ended(CONFIG.set({"virtual.slow": (2, 3, 5)}).ending_at(seconds=7.5))
    [began] = of_kind(world, Kind.ROUNDS_BEGAN)
    steps = [step for step in of_kind(world, Kind.STEP_ENDED) if step.global_step]
    shares_of_schedule = [step.global_step / step.detail["decay_steps"] for step in steps]
    shares_of_time = [(step.detail["start_ns"] - began.time_ns) / (7.5 * SECOND) for step in steps]
    assert shares_of_schedule == pytest.approx(shares_of_time, abs=1e-3) and max(shares_of_time) > 0.95
    assert unmerged_at_end(world, range(3)) == []


def test_with_rounds_beside_a_budget_the_schedule_ends_with_the_nearer_one() -> None:
    def lengths(config: RunConfig) -> list[float]:
        return [step.detail["decay_steps"] for step in of_kind(ended(config), Kind.STEP_ENDED)[-3:]]

    assert lengths(CONFIG.set(until_tokens=3 * 512 * 30)) == [30, 30, 30]
    assert lengths(CONFIG.set(until_tokens=3 * 512 * 300)) == pytest.approx([80, 80, 80], rel=0.05)


def test_the_length_of_a_users_schedule_does_not_change_the_spent_share() -> None:
    def shares(config: RunConfig) -> list[float]:
        return [fold.detail["elapsed"] for fold in of_kind(ended(config), Kind.UPDATE_FOLDED)]

    config = CONFIG.set(until_tokens=3 * 512 * 30)
    assert shares(config.set({"inner.decay_steps": 10})) == shares(config)


@pytest.mark.parametrize(("grace", "slowdown"), [("all", 4), ("adaptive", 20)])
def test_a_lead_that_is_set_during_a_run_keeps_the_schedule_at_the_spent_tokens(grace: str, slowdown: int) -> None:
    config = CONFIG.set({"virtual.slow": (1, 1, slowdown)}, quorum=1, grace=grace)
    world = world_of(config.ending_at(tokens=3 * 512 * 80))
    world.run(until_ns=7 * SECOND)
    world.ask(SettingsRequested({"lead": 2}, "user"))
    world.run(until_ns=200 * SECOND)
    assert world.finished == "tokens" and world.syncer.machine.state.is_in_lock_step == (grace == "all")

    steps = of_kind(world, Kind.STEP_ENDED)
    joint_steps = np.cumsum([step.tokens for step in steps]) / (3 * 512)
    schedule_steps = [step.global_step + step.detail.get("schedule_offset", 0) for step in steps]
    assert (schedule_steps - joint_steps).max() < 4  # a straggler's is behind by the time that its step ends


@pytest.mark.parametrize("notice_s", [1, 10])
def test_a_stop_waits_for_the_last_rounds_only_as_long_as_its_notice_allows(notice_s: int) -> None:
    """A learner that does not hear the syncer holds them up for about four seconds."""
    config = CONFIG.ending_at(tokens=3 * 512 * 27)
    fails_ns = of_kind(ended(config), Kind.STEP_ENDED)[-1].time_ns - SECOND // 5
    world = world_of(config, (Fault("cut_down", fails_ns, learner=2),))
    world.run(until=lambda world: bool(world.syncer.machine.state.closing))
    deadline_ns = world.now + notice_s * SECOND
    world.ask(StopRequested("evicted", save_within_ns=notice_s * SECOND))

    world.run(until_ns=deadline_ns)
    assert world.syncer.machine.state.ending == "evicted"
    assert (unmerged_at_end(world, range(2)) == []) == (notice_s == 10)


def test_a_target_loss_needs_evaluations() -> None:
    with pytest.raises(ConfigError, match="eval_every"):
        CONFIG.ending_at(loss=2.0)


@pytest.mark.parametrize("wrong", ["tokens", "tokens=0", "steps=5", "loss=nan", "seconds=-1"])
def test_a_wrong_budget_is_refused(wrong: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["train", "--until", wrong]) == 2
    assert "tokens=1e6, seconds=60 or loss=2.0" in capsys.readouterr().err


def test_a_run_that_ends_at_a_loss_replays_and_has_nothing_to_go_on_with(tmp_path: Path) -> None:
    text = tmp_path / "counting.bin"
    text.write_bytes(np.arange(20_000, dtype=np.int64).astype(np.uint8).tobytes())
    config = small_config(text, rounds=200, eval_every=4).ending_at(loss=5.2)
    run = train_virtual(config, tmp_path / "run")
    tape = open_tape(run.path)
    losses = tape.wb.validation_curve()["loss"].values
    assert losses[-1] <= 5.2 < losses[:-1].min() and 4 <= run.merges < 200
    assert replay(tape).bit_exact and rerun_machines(run.path).equal
    with pytest.raises(ConfigError, match="budget"):
        resume_virtual(run.path)


def test_a_resumed_run_ends_at_the_same_budget_and_what_it_rolled_back_does_not_count(tmp_path: Path) -> None:
    """Everything is lost at 1.5 s; the run resumes at a checkpoint of 1 s, which may have a learner a step further."""
    text = tmp_path / "counting.bin"
    text.write_bytes(np.arange(20_000, dtype=np.int64).astype(np.uint8).tobytes())
    config = small_config(text, eval_every=0).ending_at(tokens=3000)
    run = live(config, checkpoints=tmp_path / "snapshots", wanted=[1.0], losses=[(1.5, 0.5, True)])
    [over] = [r for r in run.records if r.kind == Kind.RUN_ENDED]
    shares = ledger.ledger_of(tables_of_records(run.records)).totals()
    kept = shares["tokens_processed"] - shares["tokens_rolled_back"]
    assert over.reason == "tokens" and shares["tokens_rolled_back"] > 0 and 3000 <= kept <= 3000 + 32
    assert replayed(run).bit_exact
