"""Start of a checkpoint (docs/design/protocol.md, "Checkpoints and resume")."""

from tests.protocol.syncer_harness import Talk, begun
from workbench.protocol.events import CheckpointRequested
from workbench.protocol.records import Kind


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


def test_a_checkpoint_that_is_due_by_the_clock_waits_too() -> None:
    talk = left_alone(checkpoint_every_s=1.0)
    began = talk.machine.wake_at
    talk.pass_time(5.0)
    assert not talk.of(Kind.CHECKPOINT_RECORDED) and talk.machine.wake_at > began
    talk.join(1, number=2)
    assert list(talk.state.checkpoint.parts) == [1]
