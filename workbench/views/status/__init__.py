"""The status of a live run in words, for the terminal, notebook cards and pages.

- `learner_states` gives each learner's state a word, a sign and a colour.
- `lines` words one aspect of a status, such as its quorum or its last merge.
- `cells` fills the learner grid, from a status or from a moment of a tape.
- `alerts` follows a run from status to status, and says what needs attention.
"""

from workbench.views.status.alerts import UNANSWERED_S, Alert, AlertTracker
from workbench.views.status.cells import LearnerCell, behind_then, cell, ended_cell, live_cell, then_cell, then_cells
from workbench.views.status.learner_states import COLOURS, GONE, OVER, STATES, state_of
from workbench.views.status.lines import (
    SILENT_S,
    describe_hangs,
    describe_start,
    fault_name,
    fault_word,
    hang_line,
    kept_out,
    last_merge,
    losses,
    mirror_lag,
    quorum_of,
    remaining,
    silence,
    since,
    syncer_silence,
    troubled,
    troubles,
)

__all__ = [
    "COLOURS",
    "GONE",
    "OVER",
    "SILENT_S",
    "STATES",
    "UNANSWERED_S",
    "Alert",
    "AlertTracker",
    "LearnerCell",
    "behind_then",
    "cell",
    "describe_hangs",
    "describe_start",
    "ended_cell",
    "fault_name",
    "fault_word",
    "hang_line",
    "kept_out",
    "last_merge",
    "live_cell",
    "losses",
    "mirror_lag",
    "quorum_of",
    "remaining",
    "silence",
    "since",
    "state_of",
    "syncer_silence",
    "then_cell",
    "then_cells",
    "troubled",
    "troubles",
]
