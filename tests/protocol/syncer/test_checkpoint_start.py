"""Start of a checkpoint (docs/design/protocol.md, "Checkpoints and resume")."""

from tests.health.worlds import even_config, phased_world
from tests.protocol.syncer_harness import Talk, begun
from tests.virtual.worlds import SECOND, of_kind
from workbench.protocol.events import CheckpointRequested
from workbench.protocol.records import SYNCER, Kind


def left_alone(**keys: object) -> Talk:
    """Return a run whose learners have all ended."""
    talk = begun(**keys)
    for learner in (0, 1):
        talk.exits(learner)
    return talk


def test_a_checkpoint_that_is_asked_for_waits_for_a_learner() -> None:
    talk = left_alone()
    talk.give(CheckpointRequested("test"))
    assert not talk.of(Kind.CHECKPOINT_RECORDED)
    talk.join(0, number=2)
    assert len(talk.of(Kind.CHECKPOINT_RECORDED)) == 1
    assert list(talk.state.checkpoint.parts) == [0]


def test_an_early_checkpoint_does_not_shift_those_by_merges() -> None:
    world = phased_world(even_config({"learners": 2, "sync_interval": 4, "fragments": 4, "checkpoint_every": 8}))
    world.run(until_ns=6 * SECOND)
    world.give(world.syncer, CheckpointRequested("autosave"))
    world.run(until_ns=25 * SECOND)
    starts = [record for record in of_kind(world, Kind.CHECKPOINT_RECORDED) if record.process == SYNCER]
    early, *regular = (sum(record.detail["versions"]) for record in starts)
    assert 0 < early < 8 and regular == [8, 16]


def test_a_checkpoint_that_is_due_by_the_clock_waits_too() -> None:
    talk = left_alone(checkpoint_every_s=1.0)
    began = talk.machine.wake_at
    talk.pass_time(5.0)
    assert not talk.of(Kind.CHECKPOINT_RECORDED) and talk.machine.wake_at > began
    talk.join(1, number=2)
    assert list(talk.state.checkpoint.parts) == [1]
