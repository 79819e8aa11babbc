"""Functions of the syncer that returned -1 or "" in earlier releases, where today's return None."""

from workbench.protocol.messages import Join, Metadata
from workbench.protocol.records import UNSET
from workbench.protocol.syncer.guards import describe_fragment_mismatch
from workbench.protocol.syncer.rounds import find_ready_learner
from workbench.protocol.syncer.state import Round, SyncerCore


def any_ready(core: SyncerCore, round_: Round) -> int:
    """Return the first ready learner of an open round, UNSET if there is none."""
    learner = find_ready_learner(core, round_)
    return UNSET if learner is None else learner


def misfit(message: Join | Metadata, fragments: int) -> str:
    """Return what does not fit a run with this many fragments, as one line; "" if everything does."""
    return describe_fragment_mismatch(message, fragments) or ""
