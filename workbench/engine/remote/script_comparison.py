"""Comparison of a standalone learner's script with the syncer's, beyond the tensors that `handshake` compares."""

import os
import shlex
from collections.abc import Mapping
from difflib import SequenceMatcher
from typing import TYPE_CHECKING, Any

import msgspec
import numpy as np

from workbench.errors import ConfigError
from workbench.protocol.records import Kind, label_of, learner_of, process_of
from workbench.utils.keys.redactor import KeyRedactor
from workbench_loop.loaded_files import find_differing_files, format_paths
from workbench_loop.plan import LoopShape, LoopStart, StartState
from workbench_loop.start_check import format_start_advice

if TYPE_CHECKING:
    import xarray as xr

LENGTH_CLAIMS = ("rounds", "first_round")
"""Claims that may follow from a script's loop. A learner makes them after its trial."""


class ScriptFacts(msgspec.Struct, frozen=True):
    """The part of a header's ``script`` that is compared; `ScriptDescription` explains the fields."""

    command: list[str]
    modules: dict[str, str]
    shape: LoopShape = msgspec.field(default_factory=LoopShape)
    loop: LoopStart | None = None
    start: StartState | None = None


def script_facts(header: Mapping[str, Any]) -> bytes:
    """Return the `ScriptFacts` in a run's header as JSON; b"" without a script."""
    return msgspec.json.encode(msgspec.convert(header["script"], ScriptFacts)) if "script" in header else b""


def require_same_start(syncer: ScriptFacts, learner: ScriptFacts) -> None:
    """Raise `ConfigError` if the learner would be at another place in its loop or its schedules than the run."""
    if not (syncer.start and syncer.loop and learner.start and learner.loop):
        return
    if learner.loop != syncer.loop:
        difference = f"loop begins at {learner.loop.first}, and the syncer's at {syncer.loop.first}"
    elif learner.start.schedules != syncer.start.schedules:
        difference = f"schedules begin at {learner.start.schedules}, and the syncer's at {syncer.start.schedules}"
    else:
        return
    raise ConfigError(f"the script's {difference}; {format_start_advice(syncer.start, learner.start)}", code="conflict")


def script_differences(syncer: ScriptFacts, learner: ScriptFacts) -> dict[str, str]:
    """Return a phrase for each kind of difference: ``code``, ``arguments``, ``length`` and ``opt_state``.

    None is refused, since a machine may need a batch size or a path of its own.
    """
    differences = {}
    if paths := find_differing_files(syncer.modules, learner.modules):
        differences["code"] = f"other code in {format_paths(sorted(set(map(os.path.basename, paths))))}"
    hide_keys = KeyRedactor().command  # a machine may have keys of its own
    if arguments := _differing_arguments(hide_keys(syncer.command)[1:], hide_keys(learner.command)[1:]):
        differences["arguments"] = arguments
    steps = [facts.shape.total_steps(1) for facts in (learner, syncer)]
    if all(steps) and steps[0] != steps[1]:
        differences["length"] = f"a loop of {steps[0]:,} steps in place of {steps[1]:,}"
    if syncer.start and learner.start and syncer.start.opt_state_digest != learner.start.opt_state_digest:
        paths = find_differing_files(syncer.start.files, learner.start.files)
        differences["opt_state"] = "another first opt_state" + (f" (see {format_paths(paths)})" if paths else "")
    return differences


def other_script_warning(learner: int, difference: str) -> str:
    """Return the line about a standalone learner whose script is not the syncer's."""
    difference = "".join(filter(str.isprintable, difference))  # it comes from another machine
    return (
        f"{label_of(process_of(learner))} joined with another script than the syncer's: {difference}; "
        "its work is merged, but a replay or a what-if runs the syncer's command"
    )


def other_script_warnings(tape: xr.DataTree) -> list[str]:
    """Return a line for each learner that has joined a run with another script."""
    from workbench.tape.store.to_records import read_records

    if not tape.attrs.get("script"):
        return []
    events = np.flatnonzero(tape["events"]["kind"].values == Kind.LEARNER_JOINED).tolist()
    joins = (record for event in events for record in read_records(tape, event, event + 1))
    differences = {(join.peer, str(join.detail["other_script"])) for join in joins if "other_script" in join.detail}
    return [other_script_warning(learner_of(peer), difference) for peer, difference in sorted(differences)]


def _differing_arguments(syncer: list[str], learner: list[str]) -> str:
    """Return the words that differ, each after the word before it.

    >>> _differing_arguments(["/a/train.py", "--lr", "1"], ["train.py", "--lr", "2"])
    '`--lr 2` in place of `--lr 1`'
    """
    theirs = _without_script_folders(syncer)
    ours = _without_script_folders(learner)
    return ", ".join(
        f"`{shlex.join(ours[max(first - 1, 0) : end])}` in place of "
        f"`{shlex.join(theirs[max(their_first - 1, 0) : their_end])}`"
        for tag, first, end, their_first, their_end in SequenceMatcher(None, ours, theirs).get_opcodes()
        if tag != "equal"
    )


def _without_script_folders(words: list[str]) -> list[str]:
    return [os.path.basename(word) if word.endswith(".py") else word for word in words]
