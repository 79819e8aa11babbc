"""States of the parts that the syncer's machine calls.

A state changes only together with a record, whose detail holds it. So a restart and a resume find it in the journal.
"""

import base64
from collections.abc import Mapping

from workbench.protocol.details import Detail
from workbench.protocol.syncer.state import SyncerState


def read_packed_state(state: SyncerState, key: str) -> bytes:
    """Return the packed state under a key such as ``trigger/0``; empty without one."""
    return base64.b64decode(_kept(state).get(key, ""))


def encode_changes(state: SyncerState, memories: Mapping[str, bytes]) -> Detail:
    """Return the detail for a record with those packed states, by key, that differ from the kept ones."""
    texts = {}
    for key, packed_state in memories.items():
        if packed_state != read_packed_state(state, key):
            texts[key] = base64.b64encode(packed_state).decode()
    return {"part_states": texts} if texts else {}


def apply_changes(state: SyncerState, detail: Detail) -> None:
    """Keep the states in the detail of a record."""
    if "part_states" in detail:
        state.part_states = _kept(state) | detail["part_states"]


def _kept(state: SyncerState) -> dict[str, str]:
    return state.part_states if isinstance(state.part_states, dict) else {}
