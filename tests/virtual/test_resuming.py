"""Runs in virtual time that are lost and go on: nothing merged is lost, and restored state is really used."""

import shutil
import signal
from pathlib import Path
from typing import Any

import pytest

import workbench as wb
from tests.messages import assert_mentions
from tests.replay.runs import Live, config_of, live
from tests.tape.headers import rewrite_header
from workbench.analysis.run_summary import facts
from workbench.analysis.tables import tables_of_records
from workbench.cli.main import main
from workbench.config import ConfigError
from workbench.faults.kinds import NO_FAULTS, Fault, FaultPlan
from workbench.faults.plan import describe_skipped_faults, encode_plan
from workbench.protocol.records import Kind
from workbench.replay.exact import replay
from workbench.replay.machines import rerun_machines
from workbench.tape import open_tape
from workbench.tape.checkpoints import history_file
from workbench.tape.checkpoints.resume_point import checkpoint_numbers, passed_over, resumable
from workbench.tape.journal import file as journal_file
from workbench.tape.journal.file import iter_record_frames, read_journal
from workbench.tape.ledger.incremental import Ledger
from workbench.tape.run_folder import RunFolder, being_written
from workbench.virtual.results import RunLost, TrainingProgress
from workbench.virtual.resume import resume_virtual
from workbench.virtual.train import train_virtual

MS = 1_000_000
ROUNDS = 48


class Lost(Exception):
    """Everything is gone at this point."""


@pytest.fixture(scope="module")
def corpus_path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("text") / "counting.bin"
    path.write_bytes(b"".join(b"%d " % number for number in range(60_000)))
    return path


def losses_by_step(run: Live, epoch: int) -> dict[tuple[int, int], float]:
    return {(r.process, r.step): r.value for r in run.records if r.kind == Kind.STEP_ENDED and r.epoch == epoch}


def test_in_lock_step_a_resumed_run_is_the_unbroken_one_bit_for_bit(corpus_path: Path, tmp_path: Path) -> None:
    keys: dict[str, Any] = {"rounds": 24, "lead": 0, "quorum": 3, "overlap": 1, "codec": "bf16", "recovery": "peer"}
    whole = live(config_of(corpus_path, **keys))
    broken = live(config_of(corpus_path, **keys), checkpoints=tmp_path / "s", wanted=[1.05], losses=[(1.6, 0.2, True)])
    unbroken = losses_by_step(whole, 0)
    again = losses_by_step(broken, 1)
    restored = [r for r in broken.records if r.kind == Kind.RESTORED and r.process]
    assert len(restored) == 3 and min(r.step for r in restored) >= 5
    assert set(again) == {key for key in unbroken if key[1] > next(r.step for r in restored if r.process == key[0])}
    assert again == {key: unbroken[key] for key in again}, "one loss in another bit: the state was not the checkpoint's"
    assert broken.digest == whole.digest
    run = facts(tables_of_records(broken.records))
    assert run["merges"] > 24 and run["merges_rolled_back"] == run["merges"] - 24
    assert facts(tables_of_records(whole.records))["merges_rolled_back"] == 0


def test_the_first_step_after_a_resume_has_the_loss_of_the_unbroken_run(corpus_path: Path, tmp_path: Path) -> None:
    keys: dict[str, Any] = {"rounds": 40, "recovery": "peer"}
    whole = live(config_of(corpus_path, **keys))
    broken = live(config_of(corpus_path, **keys), checkpoints=tmp_path / "s", wanted=[1.05], losses=[(1.6, 0.2, True)])
    unbroken = losses_by_step(whole, 0)
    again = losses_by_step(broken, 1)
    for record in (r for r in broken.records if r.kind == Kind.RESTORED and r.process):
        first = (record.process, record.step + 1)
        assert again[first] == unbroken[first]


def lose_after(merges: int) -> Any:
    def look(progress: TrainingProgress) -> None:
        if progress.merges >= merges:
            raise Lost

    return look


def lost_run(corpus_path: Path, out: Path, merges: int = 30, faults: FaultPlan = NO_FAULTS, **keys: Any) -> Path:
    """A run that was killed after so many merges, its tape behind its journal."""
    config = config_of(corpus_path, **{"rounds": ROUNDS, "recovery": "peer", **keys})
    with pytest.raises(Lost):
        train_virtual(config, out, faults, lose_after(merges))
    return out


@pytest.fixture(scope="module")
def once(corpus_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Such a run with checkpoints, all of which are kept."""
    return lost_run(corpus_path, tmp_path_factory.mktemp("lost") / "run", checkpoint_every=10, checkpoints_kept=0)


@pytest.fixture
def lost(once: Path, tmp_path: Path) -> Path:
    """A copy of it."""
    return Path(shutil.copytree(once, tmp_path / "run"))


@pytest.fixture(scope="module")
def injected_once(corpus_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The same under a plan of faults."""
    return lost_run(corpus_path, tmp_path_factory.mktemp("struck") / "run", 30, PLANNED, checkpoint_every=10)


@pytest.fixture
def faulty_run(injected_once: Path, tmp_path: Path) -> Path:
    """A copy of it."""
    return Path(shutil.copytree(injected_once, tmp_path / "run"))


def check(run: Path) -> list[int]:
    """Replay, machines, ledger; epochs of the tape."""
    tape = open_tape(run)
    assert tape.wb.closed
    report = replay(tape).report
    assert report.bit_exact, report.first_difference
    machines = rerun_machines(tape)
    assert machines.equal, machines.first_difference
    records = tape.wb.records()
    ledger = Ledger(0, [1] * 4)
    for record in records:
        ledger.apply(record)
    ledger.check()
    return sorted({record.epoch for record in records})


def test_intact_slots_lose_no_merge(lost: Path) -> None:
    run = lost
    before = resumable(run)
    assert resume_virtual(run).merges == ROUNDS
    assert check(run) == [0]
    records = open_tape(run).wb.records()
    merged = [(r.fragment, r.version) for r in records if r.kind == Kind.MERGED]
    assert len(merged) == len(set(merged)) == ROUNDS and before.merges >= 30
    after = records[before.history.events :]
    assert any(r.kind == Kind.STATE_ADOPTED and r.reason == "snapshot" for r in after), (
        "moments of the newest checkpoint"
    )
    with pytest.raises(ConfigError, match="nothing is left"):
        resume_virtual(run)


def test_a_resume_that_cannot_open_the_tape_leaves_no_lock(lost: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(folder, lazy):
        raise PermissionError

    monkeypatch.setattr("workbench.virtual.tape_writer.Recorder", fail)
    with pytest.raises(PermissionError):
        resume_virtual(lost)
    assert not being_written(lost)


def test_a_run_that_was_ended_in_order_goes_on(corpus_path: Path, tmp_path: Path) -> None:
    pressed: list[int] = []

    def press_once(progress: TrainingProgress) -> None:
        if progress.merges >= 30 and not pressed:
            pressed.append(progress.merges)
            signal.raise_signal(signal.SIGINT)

    with pytest.raises(KeyboardInterrupt):
        train_virtual(config_of(corpus_path, rounds=ROUNDS), tmp_path / "run", progress=press_once)
    assert [r.reason for r in open_tape(tmp_path / "run").wb.records() if r.kind == Kind.RUN_ENDED] == ["interrupted"]
    assert resume_virtual(tmp_path / "run").merges == ROUNDS
    assert check(tmp_path / "run") == [0]


def test_damaged_slots_go_back_to_the_newest_checkpoint(lost: Path) -> None:
    run = lost
    newest = checkpoint_numbers(resumable(run))[-1]
    RunFolder(run).slots.unlink()
    resume_virtual(run)
    assert check(run) == [0, 1]
    restored = [r for r in open_tape(run).wb.records() if r.kind == Kind.RESTORED]
    assert {r.value for r in restored} == {float(newest)}


def test_a_resume_reads_nothing_before_the_newest_checkpoint(lost: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = RunFolder(lost)
    offsets = []
    place = history_file.journal_offset(folder, checkpoint_numbers(resumable(lost))[-1])

    def note_offset(path, offset=0):
        offsets.append(offset)
        return iter_record_frames(path, offset)

    for module in (history_file, journal_file):
        monkeypatch.setattr(module, "iter_record_frames", note_offset)
    resume_virtual(lost)
    assert min(offsets) == place > folder.journal.stat().st_size // 4
    assert offsets.count(place) == 2, "the resume, and the next checkpoint"


def damage_a_part(run: Path, number: int) -> None:
    shutil.rmtree(run / "snapshots" / str(number) / "syncer")


def replace_by_the_one_before(run: Path, number: int) -> None:
    shutil.rmtree(run / "snapshots" / str(number))
    shutil.copytree(run / "snapshots" / str(number - 1), run / "snapshots" / str(number))


@pytest.mark.parametrize(("damage", "has_slots"), [(damage_a_part, False), (replace_by_the_one_before, True)])
def test_an_unusable_checkpoint_gives_way_to_the_one_before(lost: Path, damage: Any, has_slots: bool) -> None:
    newest = checkpoint_numbers(resumable(lost))[-1]
    lines = list[str]()
    damage(lost, newest)
    with pytest.raises(ConfigError, match=f"cannot go back to checkpoint {newest}.*others: {newest - 1}"):
        resume_virtual(lost, newest)
    if not has_slots:
        RunFolder(lost).slots.unlink()
    resume_virtual(lost, say=lines.append)
    assert_mentions(lines[0], f"checkpoint {newest} is not used", f"checkpoint {newest - 1} is used")
    assert check(lost) == ([0] if has_slots else [0, 1])
    records = open_tape(lost).wb.records()
    assert {r.value for r in records if r.kind == Kind.RESTORED} == (set() if has_slots else {newest - 1})
    cuts = [r.detail["cut"] for r in records if r.kind == Kind.SYNCER_STARTED and "cut" in r.detail]
    assert [entry["snapshot"] for cut in cuts for entry in cut["passed_over"]] == ([] if has_slots else [newest])
    assert newest not in {r.value for r in records if r.kind == Kind.STATE_ADOPTED and r.reason == "snapshot"}
    assert (lost / "snapshots" / f"{newest}.foreign-1").exists() == (damage is replace_by_the_one_before)


def test_a_checkpoint_that_is_asked_for_rolls_tokens_back(lost: Path) -> None:
    run = lost
    first = checkpoint_numbers(resumable(run))[0]
    with pytest.raises(ConfigError, match=r"no checkpoint 99 .*: 1, 2"):
        resume_virtual(run, 99)
    assert_mentions(passed_over(resumable(run), None), "checkpoint 3 was not", "checkpoint 2 is used")
    resume_virtual(run, first)
    assert check(run) == [0, 1]
    ledger = Ledger(0, [1] * 4)
    for record in open_tape(run).wb.records():
        ledger.apply(record)
    assert ledger.totals()["tokens_rolled_back"] > 0


def test_without_slots_and_without_a_checkpoint_nothing_can_go_on(corpus_path: Path, tmp_path: Path) -> None:
    run = lost_run(corpus_path, tmp_path / "run", merges=4)
    RunFolder(run).slots.unlink()
    with pytest.raises(ConfigError, match=r"no checkpoint;.*new run"):
        resume_virtual(run)


def test_a_partial_checkpoint_left_by_a_crash_does_no_harm(lost: Path) -> None:
    run = lost
    number = checkpoint_numbers(resumable(run))[-1]
    debris = run / "snapshots" / f".draft-{number + 1}-999999999"
    shutil.copytree(run / "snapshots" / str(number), debris)
    resume_virtual(run)
    assert not debris.exists()
    assert check(run) == [0]


PLANNED = FaultPlan(
    (
        Fault("cut", 100 * MS, 2, 0),
        Fault("kill", 200 * MS, 0, 300 * MS, every_ns=700 * MS, times=4),
        Fault("loss", 300 * MS, 1, 10_000 * MS, share=0.2),
        Fault("nan", 0, 1, at_merge=36),
        Fault("kill_syncer", 0, -1, 100 * MS, at_merge=40),
        Fault("kill", 900_000 * MS, 1, 300 * MS),
    )
)


def injections(run: Path) -> list[tuple[int, str, bool]]:
    """Number in the plan, kind and effect of the injected faults; each fault of the run has a number of its own."""
    records = [r for r in open_tape(run).wb.records() if r.kind == Kind.FAULT_INJECTED]
    assert [r.detail["fault"] for r in records] == list(range(1, len(records) + 1))
    return [(r.detail["planned"], r.reason, bool(r.detail["effect"])) for r in records]


def test_python_and_the_command_both_name_the_faults_that_continue(
    faulty_run: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    mirror = str(tmp_path / "mirror")  # it is refused after the note, so nothing has to train
    assert main(["resume", str(faulty_run), "--mirror", mirror]) == 2
    note, _refusal = capsys.readouterr().err.splitlines()
    assert note.startswith("planned faults continue")

    with pytest.raises(ConfigError, match="real processes"):
        wb.resume(faulty_run, mirror=mirror)
    assert note in capsys.readouterr().err
    with pytest.raises(ConfigError, match="real processes"):
        wb.resume(faulty_run, faults=False, mirror=mirror)
    assert not capsys.readouterr().err


def test_planned_faults_go_on_where_the_run_was_lost(faulty_run: Path) -> None:
    run = faulty_run
    before = resumable(run)
    records = read_journal(before.folder.journal).records
    cut = next(r for r in records if r.kind == Kind.FAULT_INJECTED and r.reason == "cut")
    skipped: list[str] = []
    resume_virtual(run, say=skipped.append)
    assert check(run) == [0]
    injected = injections(run)
    assert sorted(injected) == sorted(
        [(1, "cut", True), *4 * [(2, "kill", True)], (3, "loss", True), (4, "nan", True), (5, "kill_syncer", True)]
    ), "each planned fault as often as it was planned; the last is behind the end of the run"
    assert not skipped
    after = open_tape(run).wb.records()[before.history.events :]
    assert not any(2 in r.detail["learners"] for r in after if r.kind == Kind.MERGED), "its link is still cut"
    assert cut.time_ns > 0


def test_back_at_a_checkpoint_the_rest_of_the_plan_goes_on_too(corpus_path: Path, tmp_path: Path) -> None:
    run = lost_run(corpus_path, tmp_path / "run", 42, PLANNED, checkpoint_every=10, checkpoints_kept=0)
    resume_virtual(run, checkpoint_numbers(resumable(run))[0])
    assert check(run) == [0, 1]
    assert [number for number, _, _ in injections(run)].count(4) == 1, "it struck in what was rolled back"
    assert [number for number, _, _ in injections(run)].count(5) == 1


def test_a_resume_can_leave_the_plan_out(faulty_run: Path) -> None:
    run = faulty_run
    resume_virtual(run, faults=False)
    assert check(run) == [0]
    assert {kind for _, kind, _ in injections(run)} == {"cut", "kill", "loss"}
    merged = [r.detail["learners"] for r in open_tape(run).wb.records() if r.kind == Kind.MERGED]
    assert 2 not in merged[29] and 2 in merged[-1], "its link is whole again"


def test_faults_due_during_downtime_are_skipped_and_reported(lost: Path) -> None:
    run = lost
    stored = resumable(run)
    due = FaultPlan((Fault("kill", 0, 1, 300 * MS, at_merge=stored.merges), Fault("kill", 0, 2, 300 * MS, at_merge=40)))
    rewrite_header(run, faults=encode_plan(due, stored.config, "virtual"))
    skipped: list[str] = []
    resume_virtual(run, say=skipped.append)
    assert check(run) == [0]
    assert injections(run) == [(1, "kill", False), (2, "kill", True)]
    assert describe_skipped_faults([f"kill of L1 at merge {stored.merges}"]) in skipped


def spoils(v: Any, w: Any, state: Any) -> Any:
    if state:
        raise ValueError("no more")
    return w @ v, 1


def test_a_run_whose_merge_rule_only_fails_is_lost(corpus_path: Path, tmp_path: Path) -> None:
    with pytest.raises(RunLost, match=r"spoils, line \d+: ValueError: no more"):
        train_virtual(
            config_of(corpus_path, learners=1, quorum=1, fragments=1, sync_interval=1, overlap=0).set(merge=spoils),
            tmp_path / "run",
        )


def test_a_resume_replaces_the_rule_also_of_rounds_that_were_open(corpus_path: Path, tmp_path: Path) -> None:
    run = lost_run(corpus_path, tmp_path / "run", 10, rounds=20, merge="rda_all")
    before = (run / "journal").read_bytes()
    with pytest.raises(ConfigError, match="cannot change"):
        resume_virtual(run, settings={"sync_interval": 5})
    assert (run / "journal").read_bytes() == before
    resume_virtual(run, settings={"merge": "mean"})
    tape = open_tape(run)
    records = tape.wb.records()
    resumed = next(i for i, r in enumerate(records) if r.kind == Kind.SYNCER_STARTED and r.reason == "resume")
    assert {r.reason for r in records[resumed:] if r.kind == Kind.MERGED} == {"mean"}
    reopened = {r.round for r in records[resumed:] if r.kind == Kind.ROUND_RESTARTED}
    assert reopened and reopened <= {r.round for r in records if r.kind == Kind.ROUND_ABORTED}
    assert replay(tape).report.bit_exact and rerun_machines(tape).equal
