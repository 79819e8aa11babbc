"""A run of real processes as the parent of what-ifs, new or stored.

``python -m tests.replay.what_if.real_parent`` records the stored one again.
"""

import contextlib
import tarfile
import tempfile
from pathlib import Path

from tests.engine.real_runs import Journal, of_kind, tiny, until
from workbench.engine.launch import launch
from workbench.faults.kinds import Fault, FaultPlan
from workbench.protocol.records import Kind, Record

ARCHIVE = Path(__file__).with_name("real_parent.tar.xz")


def has_adopted(records: list[Record]) -> bool:
    return any(r.kind == Kind.STATE_ADOPTED and r.reason == "peer" for r in records)


def train(folder: Path, corpus: Path) -> None:
    """Train three learners, one of them killed on the way; it comes back with the state of a peer."""
    data = {"data.source": "path", "data.path": str(corpus), "data.files": "all"}
    config = tiny(quorum=2, eligibility="paced", eval_every=30, recovery="peer", checkpoint_every=20).set(data)
    with launch(config, folder, faults=FaultPlan((Fault("kill", 0, learner=1, at_merge=30, for_ns=10**8),))) as run:
        run.wait(rounds=20)
        journal = Journal(folder)
        until(lambda: has_adopted(journal.records()), "the victim has a peer's state")
        until(lambda: journal.has_merged(1, Kind.LEARNER_JOINED, 2.0), "it is merged again")
        until(lambda: bool(of_kind(journal.records(), Kind.CHECKPOINT_COMPLETED)), "a checkpoint is complete")
        run.wait(rounds=run.status()["merges"] + 30)


def store() -> None:
    import tests.conftest  # noqa: F401  # paces the learners' steps, as in a test

    with tempfile.TemporaryDirectory() as scratch, contextlib.chdir(scratch):
        corpus = Path("counting.bin")
        corpus.write_bytes(bytes(range(256)) * 80)
        train(Path("run"), corpus)
        with tarfile.open(ARCHIVE, "w:xz") as archive:
            for name in (corpus, "run/config.toml", "run/journal"):
                archive.add(name)


if __name__ == "__main__":
    store()
