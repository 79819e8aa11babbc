"""A resume that cannot go on is refused before anything is touched: the folder stays as it was, byte for byte."""

import os
import shutil
import signal
from collections.abc import Callable
from copy import replace
from itertools import takewhile
from pathlib import Path
from typing import Any

import pytest

from tests.messages import assert_mentions
from tests.replay.runs import config_of
from tests.tape.headers import rewrite_header
from workbench.config import ConfigError, ModelConfig, to_toml
from workbench.engine.resume import resume
from workbench.protocol.records import Kind
from workbench.tape.checkpoints.resume_point import checkpoint_numbers, choose_checkpoint, resumable
from workbench.tape.journal.file import iter_record_frames
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_files import initial_path, save_initial
from workbench.training.tensors.initial_weights import initial_weights
from workbench.virtual.results import TrainingProgress
from workbench.virtual.resume import resume_virtual
from workbench.virtual.train import train_virtual

ROUNDS = 60
RELEASED = ModelConfig(layers=1, width=8, heads=2, kv_heads=1, mlp=8, seq_len=8)
"""That of the stored runs in `tests/released`, so that it is compiled once."""
Damage = Callable[[Path, Path], None]


def interrupted(corpus_path: Path, out: Path, **keys: Any) -> Path:
    """A run that Ctrl-C ended, its tape closed, with two checkpoints; then its journal lost its last bytes."""
    pressed: list[int] = []

    def press(progress: TrainingProgress) -> None:
        if progress.merges >= 30 and not pressed:
            pressed.append(progress.merges)
            signal.raise_signal(signal.SIGINT)

    config = config_of(corpus_path, rounds=ROUNDS, checkpoint_every=10, checkpoints_kept=2, **keys)
    with pytest.raises(KeyboardInterrupt):
        train_virtual(config, out, progress=press)
    journal = RunFolder(out).journal
    journal.write_bytes(journal.read_bytes()[:-10])
    return out


@pytest.fixture(scope="module")
def corpus_path(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("text") / "counting.bin"
    path.write_bytes(b"".join(b"%d " % number for number in range(60_000)))
    return path


@pytest.fixture(scope="module")
def virtual(corpus_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return interrupted(corpus_path, tmp_path_factory.mktemp("runs") / "virtual")


@pytest.fixture(scope="module")
def other(corpus_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A run of another model."""
    return interrupted(corpus_path, tmp_path_factory.mktemp("runs") / "other", model=RELEASED)


@pytest.fixture(scope="module")
def real(virtual: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The same run told as one of real processes, its tape ahead of its journal too."""
    path = tmp_path_factory.mktemp("runs") / "real"
    shutil.copytree(virtual, path)
    rewrite_header(path, clock="real")
    shutil.copytree(virtual / "tape", path / "tape")
    save_initial(path, initial_weights(resumable(path).config))
    return path


def all_of(folder: Path) -> dict[str, bytes | None]:
    """Every file and folder below, by name."""
    return {
        str(path.relative_to(folder)): path.read_bytes() if path.is_file() else None
        for path in sorted(folder.rglob("*"))
    }


def no_slots_and_no_checkpoint(run: Path, _: Path) -> None:
    RunFolder(run).slots.unlink()
    for number in checkpoint_numbers(resumable(run)):
        shutil.rmtree(run / "snapshots" / str(number))


def no_slots_and_checkpoints_of_another_model(run: Path, other: Path) -> None:
    RunFolder(run).slots.unlink()
    for number in checkpoint_numbers(resumable(run)):
        shutil.rmtree(run / "snapshots" / str(number))
        shutil.copytree(other / "snapshots" / str(number), run / "snapshots" / str(number))


def no_slots_and_damaged_parts(run: Path, _: Path) -> None:
    RunFolder(run).slots.unlink()
    for number in checkpoint_numbers(resumable(run)):
        damage_a_part(run / "snapshots" / str(number))


def damage_a_part(checkpoint: Path) -> None:
    shutil.rmtree(checkpoint / "L1")  # a byte that is turned over may lie where nothing is read any more
    shutil.copytree(checkpoint / "L0", checkpoint / "L1")


def another_configuration(run: Path, _: Path) -> None:
    rewrite_header_and_keep_the_tape(run, config="rounds = 'many'")


def other_settings(run: Path, _: Path) -> None:
    """Two that a run keeps, and one that may change while it goes on."""
    changed = replace(resumable(run).config, sync_interval=5, seed=9, outer_learning_rate=0.25)
    (run / "config.toml").write_text(to_toml(changed), encoding="utf-8")


def another_corpus(run: Path, _: Path) -> None:
    manifest = [{"path": "counting.bin", "bytes": 3, "digest": "0" * 16}]
    rewrite_header_and_keep_the_tape(run, data_manifest=manifest)


def all_merges_done(run: Path, _: Path) -> None:
    config = resumable(run).header["config"]
    rewrite_header_and_keep_the_tape(run, config=config.replace(f"rounds = {ROUNDS}", "rounds = 5"))


def rewrite_header_and_keep_the_tape(run: Path, **facts: Any) -> None:
    aside = run / "aside"
    shutil.copytree(run / "tape", aside)
    rewrite_header(run, **facts)
    aside.rename(run / "tape")


REFUSED: dict[str, tuple[Damage, str]] = {
    "no slots, no checkpoint": (no_slots_and_no_checkpoint, "there is no checkpoint; start a new run"),
    "another model's checkpoint": (
        no_slots_and_checkpoints_of_another_model,
        r"cannot go back to checkpoint .* the journal",
    ),
    "a damaged part": (no_slots_and_damaged_parts, r"cannot go back to checkpoint .* L1 .*; there is no other"),
    "another configuration": (another_configuration, "rounds = 'many'"),
    "other settings": (
        other_settings,
        r"config.toml: sync_interval is 5, but .* made with 4 .* \(also changed: seed\)",
    ),
    "another text": (another_corpus, "the text is not that which"),
    "all merges done": (all_merges_done, "nothing is left to do"),
}


@pytest.mark.usefixtures("real_processes")
@pytest.mark.parametrize("clock", ["virtual", "real"])
@pytest.mark.parametrize("case", REFUSED)
def test_a_refused_resume_leaves_the_run_folder_unchanged(
    case: str, clock: str, other: Path, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    run = tmp_path / "run"
    shutil.copytree(request.getfixturevalue(clock), run)
    damage, line = REFUSED[case]
    damage(run, other)
    before = all_of(run)
    with pytest.raises(ConfigError, match=line) as refused:
        (resume if clock == "real" else resume_virtual)(run)
    assert "\n" not in str(refused.value)
    assert all_of(run) == before


@pytest.mark.usefixtures("real_processes")
def test_a_checkpoint_that_is_asked_for_and_is_not_there_changes_nothing(real: Path, tmp_path: Path) -> None:
    run = tmp_path / "run"
    shutil.copytree(real, run)
    before = all_of(run)
    with pytest.raises(ConfigError, match="no checkpoint 99"):
        resume(run, checkpoint=99)
    initial_path(run).write_bytes(b"PK")
    before["snapshots/0/weights.npz"] = b"PK"
    with pytest.raises(ConfigError, match=r"the initial weights, .* cannot be read"):
        resume(run)
    assert all_of(run) == before


def test_slots_of_another_size_make_way_for_the_checkpoint(virtual: Path, other: Path, tmp_path: Path) -> None:
    run = tmp_path / "run"
    messages = list[str]()
    shutil.copytree(virtual, run)
    shutil.copyfile(RunFolder(other).slots, RunFolder(run).slots)
    cut = choose_checkpoint(resumable(run), None)
    assert cut is not None and cut["snapshot"] == checkpoint_numbers(resumable(run))[-1]
    assert resume_virtual(run, say=messages.append).merges == ROUNDS
    assert len(messages) == 1 and (run / "tape.ahead-1").is_dir()
    assert_mentions(messages[0], "journal", "cut", "tape.ahead-1")


def test_a_run_that_has_merged_nothing_needs_no_slots(virtual: Path, tmp_path: Path) -> None:
    run = tmp_path / "run"
    shutil.copytree(virtual, run)
    RunFolder(run).slots.unlink()
    journal = RunFolder(run).journal
    ends = takewhile(lambda frame: all(record.kind != Kind.MERGED for record in frame[1]), iter_record_frames(journal))
    os.truncate(journal, max(end for end, _ in ends))
    stored = resumable(run)
    assert stored.merges == 0 and choose_checkpoint(stored, None) is None
