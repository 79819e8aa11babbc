"""A run of standalone learners as the parent of what-ifs.

``python -m tests.replay.what_if.standalone_parent`` records it again.
"""

import tarfile
import tempfile
from pathlib import Path
from typing import Any

from tests.engine.multihost_helpers import ByHand
from tests.engine.real_runs import Journal, until

ARCHIVE = Path(__file__).with_name("standalone_parent.tar.xz")
LEARNERS = 2
VICTIM = 1


def train(place: Path) -> Path:
    """Train two standalone learners, of which one is killed and started again; return the run's folder."""
    values: dict[str, Any] = {
        "data.source": "workbench_manual",  # the same on every machine
        "learners": LEARNERS,
        "quorum": 1,
        "eligibility": "paced",
        "lead": 12,
        "checkpoint_every_s": 0.0,
        "heartbeat_limit_s": 60.0,  # tests count the joins, so a pause of a busy machine must not cause one
    }
    hand = ByHand(place, **values)
    try:
        started = [hand.learner(m, f"learner-{m}") for m in range(LEARNERS)]
        for m in range(LEARNERS):
            hand.stepping(m, 1)
        journal = Journal(hand.run_path)
        until(lambda: journal.is_merged(VICTIM, 0), "it is merged")
        hand.merged(8)
        started[VICTIM].kill()
        until(lambda: hand.state(VICTIM)["state"] != "connected", "its loss is seen")
        hand.merged(8)
        hand.learner(VICTIM, "again")
        hand.stepping(VICTIM, 2)
        hand.merged(16)
        hand.syncer.interrupt()
        hand.syncer.ended()
    finally:
        hand.close()
    return hand.run_path


def store() -> None:
    import tests.conftest  # noqa: F401  # paces the learners' steps, as in a test

    with tempfile.TemporaryDirectory() as scratch, tarfile.open(ARCHIVE, "w:xz") as archive:
        run = train(Path(scratch))
        for name in ("config.toml", "journal"):
            archive.add(run / name, f"run/{name}")


if __name__ == "__main__":
    store()
