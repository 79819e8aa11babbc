"""The syncer's slots and checkpoints, checked against the digests that the journal recorded at each merge.

Those were taken in memory, as the merge made the values. The checkpoint's own digests would not do: releases before
0.12 took them from the written file.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from workbench.algorithms.digest import combine, digest
from workbench.algorithms.eval_memory import split_eval_params
from workbench.config.registry import without_options
from workbench.tape.checkpoints.history import RunHistory, VersionDigests
from workbench.tape.checkpoints.history_file import digests_in, history_to_store, recorded_digests, stored_history
from workbench.tape.run_folder import RunFolder
from workbench.training.checkpoints.checkpoint_files import (
    FORMAT,
    SYNCER,
    CheckpointDamaged,
    PartSource,
    read_manifest,
    read_part,
    write_checkpoint,
)
from workbench.training.checkpoints.write_errors import MakeRoom

if TYPE_CHECKING:
    from workbench.algorithms.fragment_slots import FragmentSlots, RuleMemory


def write_run_checkpoint(
    folder: Path, number: int, manifest: Mapping[str, Any], parts: Mapping[str, PartSource], make_room: MakeRoom
) -> None:
    """Call `write_checkpoint` with the history and the digests of the journal that lies beside ``folder``."""
    history = history_to_store(RunFolder(folder.parent), number)

    def check_syncer(arrays: Mapping[str, np.ndarray]) -> None:
        if history:
            _check_fragments(arrays, manifest["outer"], digests_in(history))

    write_checkpoint(folder, number, manifest, parts, history, make_room, check_syncer)


def read_syncer_arrays(run: RunFolder, number: int) -> dict[str, np.ndarray]:
    """Return the syncer's part as `read_part` does; `CheckpointDamaged` also if it differs from the journal."""
    arrays = read_part(run.checkpoints, number, SYNCER)
    _check_fragments(arrays, read_manifest(run.checkpoints, number).get("outer", []), recorded_digests(run, number))
    return arrays


def is_unverified(run: RunFolder, number: int) -> bool:
    """Return whether a checkpoint may be of a release that took its digests from the written files."""
    with suppress(CheckpointDamaged):  # its readers report that
        is_older = stored_history(run, number) is None
        return is_older and read_manifest(run.checkpoints, number).get("format") == FORMAT
    return False


def committed_digests(run: RunFolder, history: RunHistory) -> list[VersionDigests]:
    """Return the digests of each fragment's current version."""
    digests = history.current_digests()
    # After a rollback, or with a history from before 0.12, such a version is that of the newest checkpoint.
    if history.syncer.cuts and any(merged.version and not merged.outer_state for merged in digests):
        for p, stored in enumerate(recorded_digests(run, max(history.syncer.cuts))):
            if stored.version == digests[p].version and stored.outer_state:
                digests[p] = stored
    return digests


def holds_version(slots: FragmentSlots, memory: RuleMemory, p: int, merged: VersionDigests) -> bool:
    """Return whether the slots of fragment ``p`` have a version with its digests; blank ones become version 0."""
    from workbench.algorithms.fragment_slots import RULE, STEPS, rule_tag  # these load numba
    from workbench.algorithms.merging import INNER

    slot = slots.find(merged.version)
    if slot is None:
        return merged.version == 0 and not slots.header.any()
    arrays = {f"outer/{p}/vector/{index}": vector for index, vector in enumerate(slots.outer[slot])}
    arrays[f"outer/{p}/steps"] = slots.header[slot, STEPS : STEPS + 1]
    arrays[f"outer/{p}/memory"] = np.frombuffer(memory.view(p, merged.version), np.uint8)
    arrays[f"theta/{p}"] = slots.theta[slot]
    # The journal names no outer optimiser before a fragment's first merge, and neither does an older history.
    names = [without_options(merged.outer), INNER] if merged.outer else [INNER]
    rules = {rule_tag(name): name for name in names}
    return not _differing_values(arrays, p, rules.get(int(slots.header[slot, RULE]), ""), merged)


def _check_fragments(
    arrays: Mapping[str, np.ndarray], rules: Sequence[str], fragments: Sequence[VersionDigests]
) -> None:
    for p, (rule, merged) in enumerate(zip(rules, fragments, strict=False)):
        if differing := _differing_values(arrays, p, rule, merged):
            raise CheckpointDamaged(f"the hash of the {differing} of fragment {p} is not the one in the journal")


def _differing_values(arrays: Mapping[str, np.ndarray], p: int, rule: str, merged: VersionDigests) -> str:
    """Return what of fragment ``p`` differs from its digest; "" if nothing does."""
    if merged.theta and digest(arrays[f"theta/{p}"]) != merged.theta:
        return "weights"
    eval_params, memory = split_eval_params(arrays.get(f"outer/{p}/memory", np.zeros(0, np.uint8)).data)
    if merged.eval_params and (eval_params is None or digest(eval_params) != merged.eval_params):
        return "evaluation params"
    # Without a rule the outer state was reset after that merge, for another optimiser.
    if rule and merged.outer_state and _outer_digest(arrays, p, rule, memory) != merged.outer_state:
        return "outer state"
    return ""


def _outer_digest(arrays: Mapping[str, np.ndarray], p: int, rule: str, memory: bytes | memoryview) -> int:
    """Return the `MergeInfo.outer_digest` of a fragment; ``memory`` is without its evaluation params."""
    from workbench.algorithms.fragment_slots import outer_digest  # these load numba
    from workbench.algorithms.outer import count_state_vectors
    from workbench.algorithms.update_coding import split_memory

    rule_memory, coding_memory = split_memory(memory)
    digests = [digest(arrays[f"outer/{p}/vector/{index}"]) for index in range(count_state_vectors(rule))]
    if rule_memory:
        digests.append(digest(rule_memory))
    of_rules = outer_digest(rule, int(arrays[f"outer/{p}/steps"][0]), digests)
    return combine([of_rules, digest(memory)]) if coding_memory else of_rules
