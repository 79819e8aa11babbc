"""Local steps that reached no journal (docs/design/protocol.md, "Checkpoints and resume").

A learner that follows a failover begins a new incarnation in the same process. The records of its last steps were lost
with the former syncer, or never sent. So it reports totals over all incarnations of its process, and the syncer
subtracts what the journal has of them. Totals, unlike differences, stay right if a report is repeated, or is lost in a
further failover.
"""

from typing import Final

from workbench.protocol.details import Detail
from workbench.protocol.learner.state import LearnerState
from workbench.protocol.records import Record
from workbench.protocol.syncer.state import Member

FIRST_NUMBER: Final = "first_number"
STEPS_MADE: Final = "steps_made"
TOKENS_MADE: Final = "tokens_made"
REPORT = (FIRST_NUMBER, STEPS_MADE, TOKENS_MADE)
"""Keys in the identity of a JOIN: the process number of the first incarnation, and the totals of all earlier ones."""


def carry_over(former: LearnerState, state: LearnerState) -> None:
    """Let a new incarnation report the work of its process; the ``former`` one makes no more steps."""
    state.steps_made = former.steps_made
    state.tokens_made = former.tokens_made
    state.identity = state.identity | {
        FIRST_NUMBER: former.identity.get(FIRST_NUMBER, former.process_number),
        STEPS_MADE: former.steps_made,
        TOKENS_MADE: former.tokens_made,
    }


def count_step(member: Member, record: Record) -> None:
    """Count a step that enters the journal."""
    steps, tokens = member.accounted.get(member.first_number, (0, 0))
    member.accounted[member.first_number] = (steps + 1, tokens + record.tokens)


def take_report(member: Member, process_number: int, identity: Detail) -> tuple[int, int]:
    """Begin to count for a new incarnation; return the steps and tokens of its earlier ones that the journal lacks."""
    member.first_number = identity.get(FIRST_NUMBER, process_number)
    steps, tokens = member.accounted.get(member.first_number, (0, 0))
    missing_steps = max(0, identity.get(STEPS_MADE, 0) - steps)
    missing_tokens = max(0, identity.get(TOKENS_MADE, 0) - tokens)
    member.accounted[member.first_number] = (steps + missing_steps, tokens + missing_tokens)
    return missing_steps, missing_tokens
