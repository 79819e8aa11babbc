"""Mistakes in handling a run: commands at the wrong moment, with the wrong file, without room."""

import contextlib
import errno
import io
import os
import random
import resource
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.engine.real_runs import GUARD_S, Journal, is_alive, kill_everything, of_kind, records_of, tiny, until
from tests.messages import assert_mentions
from workbench.cli.main import explain_error
from workbench.config import ConfigError
from workbench.engine import control
from workbench.engine.launch import Run, attach, launch
from workbench.engine.resume import resume
from workbench.protocol.records import EVALUATOR, Kind
from workbench.replay.exact import replay
from workbench.replay.machines import rerun_machines
from workbench.tape import open_tape
from workbench.tape.checkpoints.resume_point import resumable
from workbench.tape.journal.file import read_journal
from workbench.tape.run_folder import RunFolder, held
from workbench.training.checkpoints.checkpoint_files import read_manifest, read_part

pytestmark = pytest.mark.usefixtures("real_processes")


def further(run: Run, merges: int) -> None:
    """Wait for so many further merges."""
    journal = Journal(run.path)
    before = len(of_kind(journal.records(), Kind.MERGED))
    until(lambda: len(of_kind(journal.records(), Kind.MERGED)) >= before + merges, f"{merges} further merges")


def check_closed(run: Path) -> None:
    """The tape is closed, and holds what the journal holds."""
    tape = open_tape(run)
    assert tape.wb.closed and tape["events"].sizes["event"] == len(records_of(run))


def check(run: Path) -> None:
    """The tape is whole, and replays."""
    check_closed(run)
    report = replay(run)
    assert report.bit_exact, report.first_difference
    again = rerun_machines(run)
    assert again.equal, again.first_difference


def named(run: Run, name: str) -> int:
    """Pid of a process of a run that the status does not name."""
    supervisor = control.address_of(run.path).pid
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            comm, _, fields = stat.read_text().partition("(")[2].rpartition(")")
        except OSError, IndexError:
            continue
        if comm == name and fields.split()[1] == str(supervisor):
            return int(stat.parent.name)
    return 0


@pytest.fixture(scope="module")
def killed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A run with checkpoints of which everything was killed."""
    path = tmp_path_factory.mktemp("killed") / "run"
    # All checkpoints of a longer run would not fit on every disk, and each resume would then print a note.
    run = launch(tiny(2, rounds=20_000, sync_interval=12, lead=6, checkpoint_every=8, checkpoints_kept=0), path)
    run.wait(rounds=5, timeout_s=GUARD_S)
    journal = Journal(path)
    until(lambda: len(of_kind(journal.records(), Kind.CHECKPOINT_COMPLETED)) >= 2, "two snapshots lie on disk")
    kill_everything(run)
    return path


@pytest.fixture(scope="module")
def resumed(killed: Path, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    """The lost run with a shorter journal and another setting in its file, resumed; and again at once, as its
    supervisor was killed.
    """
    path = Path(shutil.copytree(killed, tmp_path_factory.mktemp("resumed") / "run"))
    until(lambda: open_tape(path).attrs["journal_offset"] == resumable(path).offset, "the tape reaches to its end")
    first = of_kind(records_of(path), Kind.CHECKPOINT_COMPLETED)[0]
    size = (path / "journal").stat().st_size
    least = journal_length(path, first.seq)
    cut = random.Random(7).randrange(least + (size - least) // 3, least + (size - least) // 2)
    os.truncate(path / "journal", cut)
    recorded = (path / "config.toml").read_text()
    (path / "config.toml").write_text(recorded.replace("outer_rate = 0.5", "outer_rate = 0.25"))
    facts: dict[str, Any] = {"path": path, "recorded": recorded, "cut": len(records_of(path))}
    with contextlib.redirect_stderr(io.StringIO()) as stderr:
        run = resume(path)
    further(run, 5)
    # A recorder that is still importing holds no lock to wait for, and would take it in the middle of the resume.
    until(lambda: held(run.folder.tape_lock), "the recorder is up")
    assert run._supervisor is not None
    run._supervisor.send_signal(signal.SIGKILL)
    run.stop()
    facts |= {"stderr": stderr.getvalue(), "lost": len(records_of(path))}
    with resume(path) as run:
        further(run, 5)
    return facts


def test_a_journal_that_was_cut_goes_on_from_a_checkpoint_and_its_tape_is_laid_anew(resumed: dict[str, Any]) -> None:
    assert (resumed["path"] / "tape.ahead-1").is_dir()
    assert resumed["lost"] > resumed["cut"]


def journal_length(path: Path, seq: int) -> int:
    """Length of the journal up to a record of the syncer."""
    journal = read_journal(path / "journal", 0, 1)
    while (0, seq) not in [(r.process, r.seq) for r in journal.records]:
        journal = read_journal(path / "journal", journal.offset, 1)
    return journal.offset


def test_a_live_setting_that_was_edited_in_the_file_is_put_back_and_reported(resumed: dict[str, Any]) -> None:
    assert "outer_learning_rate is 0.25, on the tape 0.5" in resumed["stderr"]
    assert (resumed["path"] / "config.toml").read_text() == resumed["recorded"]


def test_a_resume_right_behind_the_death_of_the_supervisor_waits_for_the_rest(resumed: dict[str, Any]) -> None:
    assert len(records_of(resumed["path"])) > resumed["lost"]
    check(resumed["path"])


@pytest.fixture(scope="module")
def ill_treated(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    """One run to which most of it happens."""
    path = tmp_path_factory.mktemp("ill") / "run"
    facts: dict[str, Any] = {"path": path}
    config = tiny(2, sync_interval=12, lead=6, eval_every=4, checkpoints_kept=0, grace="fixed", grace_s=0.1)
    with launch(config, path) as run:
        run.wait(rounds=10, timeout_s=GUARD_S)
        facts["first"] = run.checkpoint()
        checkpoint_writer = named(run, "wb-keeper")
        room = resource.prlimit(checkpoint_writer, resource.RLIMIT_FSIZE)
        resource.prlimit(checkpoint_writer, resource.RLIMIT_FSIZE, (4096, room[1]))
        with pytest.raises(ConfigError) as raised:
            run.checkpoint()
        facts["full"] = str(raised.value)
        assert explain_error(raised.value)[1] == 3
        resource.prlimit(checkpoint_writer, resource.RLIMIT_FSIZE, room)
        facts["second"] = run.checkpoint()
        for name in ("wb-keeper", "wb-recorder", "wb-evaluator"):
            pid = named(run, name)
            assert pid, f"there is a {name}"
            os.kill(pid, signal.SIGKILL)
            until(lambda pid=pid: not is_alive(pid), f"{name} is gone")  # type: ignore[misc]
        facts["third"] = run.checkpoint()
        until(lambda: named(run, "wb-recorder") > 0, "another recorder")
        evaluations = len(of_kind(records_of(path), Kind.EVALUATED))
        until(lambda: len(of_kind(records_of(path), Kind.EVALUATED)) > evaluations, "another evaluation")
        run.remove(1)
        with pytest.raises(ConfigError) as raised:
            run.remove(0)
        facts["last"] = str(raised.value)
        further(run, 3)
    facts["records"] = records_of(path)
    return facts


def test_a_checkpoint_without_room_is_given_up_with_the_reason_and_the_next_succeeds(
    ill_treated: dict[str, Any],
) -> None:
    assert os.strerror(errno.EFBIG) in ill_treated["full"] and "\n" not in ill_treated["full"]
    folder = ill_treated["path"] / "snapshots"
    for name in ("first", "second", "third"):
        number = ill_treated[name]
        for part in read_manifest(folder, number)["digests"]:
            read_part(folder, number, part)
    assert not list(folder.glob(".draft-*"))


def test_the_last_learner_stays(ill_treated: dict[str, Any]) -> None:
    assert_mentions(ill_treated["last"], "L0", "0 learners", "quorum = 1", "add")


def test_killed_auxiliary_processes_do_not_affect_the_run(ill_treated: dict[str, Any]) -> None:
    ends = of_kind(ill_treated["records"], Kind.PROCESS_ENDED)
    assert next(r.reason for r in ends if r.peer == EVALUATOR) == "SIGKILL"
    check(ill_treated["path"])


def test_a_deleted_working_directory_gives_a_one_line_error(tmp_path: Path) -> None:
    place = tmp_path / "place"
    place.mkdir()
    words = [
        "sh",
        "-c",
        'rmdir "$PWD" && exec "$@"',
        "sh",
        sys.executable,
        "-m",
        "workbench",
        "control",
        "run",
        "status",
    ]
    done = subprocess.run(words, capture_output=True, text=True, timeout=GUARD_S, check=False, cwd=place)
    assert done.returncode == 2
    (line,) = done.stderr.splitlines()
    assert_mentions(line, "workbench: ", "current folder", "(cd)")


def test_of_two_resumes_at_once_one_goes_on_and_the_other_says_so(killed: Path, tmp_path: Path) -> None:
    path = Path(shutil.copytree(killed, tmp_path / "run"))
    words = [sys.executable, "-m", "workbench", "resume", str(path)]
    pipe = subprocess.PIPE
    both = [subprocess.Popen(words, stdout=pipe, stderr=pipe, text=True) for _ in range(2)]
    until(lambda: any(process.poll() is not None for process in both), "one of the two is turned away")
    loser, winner = both if both[0].poll() is not None else both[::-1]
    stderr = loser.communicate()[1]
    assert loser.returncode == 2 and stderr.count("\n") == 1, stderr
    until(lambda: held(RunFolder(path).supervisor_lock) and (path / "control.json").exists(), "the other listens")
    run = attach(path)
    further(run, 5)
    run.stop()
    stderr = winner.communicate(timeout=GUARD_S)[1]
    assert winner.returncode == 0, stderr
    check_closed(path)
