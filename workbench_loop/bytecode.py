"""Inspection of a loop's bytecode, which tells whether it was left by ``break``, and whether it ignores a result.

A ``break`` must be noticed before the code after the loop runs on weights that are not merged. Python closes a
generator as soon as the loop over it is left. It does so for an exception too, which must not end a run as if all were
well. The instruction at which the loop's function stands tells the two apart.
"""

from __future__ import annotations

import dis
import sys
from collections.abc import Callable, Iterator
from functools import lru_cache
from types import CodeType, FrameType
from typing import TypeVar

Item = TypeVar("Item")
_DROPS_ITERATOR = ("POP_TOP", "POP_ITER")
"""Instructions with which a ``break`` or a ``return`` discards the iterator of a loop, by the version of Python."""
_NEVER_FALLS_THROUGH = ("RETURN_", "RAISE_", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_ABSOLUTE")


def watch_for_break(items: Iterator[Item], caller: FrameType, on_break: Callable[[], None]) -> Iterator[Item]:
    """Return an iterator over ``items`` that notices a ``break`` or a ``return`` in the loop over it.

    Parameters
    ----------
    items
        The steps, epochs or batches.
    caller
        Frame of the script's function, at the instruction that begins the loop.
    on_break
        Called when the loop is left for good. It is not called if an outer loop may begin this one again.
    """
    code = caller.f_code
    loop_offset = caller.f_lasti

    def yield_until_break() -> Iterator[Item]:
        try:
            yield from items
        except GeneratorExit:
            if _is_at_break(code) and not _is_in_loop(code, loop_offset):
                on_break()
            raise

    return yield_until_break()


@lru_cache(maxsize=16)
def is_result_ignored(code: CodeType, call_offset: int) -> bool:
    """Return whether the call at an offset in ``code`` is a statement of its own.

    A JAX loop that drops the result of `Learner.step` would train on as if nothing were merged.
    """
    for instruction in dis.get_instructions(code):
        if instruction.offset > call_offset:
            return instruction.opname == "POP_TOP"
    return False


def _is_at_break(code: CodeType) -> bool:
    """Return whether the caller that runs ``code`` is dropping a loop's iterator, and not raising an exception."""
    frame: FrameType | None = sys._getframe()
    while frame is not None:
        if frame.f_code is code:
            opcode = code.co_code[frame.f_lasti]
            return dis.opname[opcode] in _DROPS_ITERATOR
        frame = frame.f_back
    return False


def _is_in_loop(code: CodeType, offset: int) -> bool:
    """Return whether the instruction at ``offset`` can be reached again from itself, without an exception.

    If it can, an outer loop may begin the training loop again.
    """
    instructions = list(dis.get_instructions(code))
    index_by_offset = {instruction.offset: index for index, instruction in enumerate(instructions)}
    start = max(index for begins_at, index in index_by_offset.items() if begins_at <= offset)
    reached = set()
    pending = [start + 1]
    while pending:
        index = pending.pop()
        if index in reached or index == len(instructions):
            continue
        reached.add(index)
        instruction = instructions[index]
        if instruction.opcode in dis.hasjrel + dis.hasjabs:
            pending.append(index_by_offset[instruction.argval])
        if not instruction.opname.startswith(_NEVER_FALLS_THROUGH):
            pending.append(index + 1)
    return start in reached
