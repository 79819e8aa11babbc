"""Noticing a ``break``, before the code after the loop runs on weights that are not merged.

Python closes a generator as soon as the loop over it is left. It does so for an exception too, which must not end a run
as if all were well. The instruction at which the loop's function stands tells the two apart.
"""

from __future__ import annotations

import dis
import sys
from collections.abc import Callable, Iterator
from types import CodeType, FrameType
from typing import TypeVar

Item = TypeVar("Item")
DROPS_ITERATOR = ("POP_TOP", "POP_ITER")
_NEVER_FALLS_THROUGH = ("RETURN_", "RAISE_", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_ABSOLUTE")


def noticing_break(items: Iterator[Item], caller: FrameType, on_break: Callable[[], None]) -> Iterator[Item]:
    """Return ``items`` for the loop that ``caller`` begins; a ``break`` or ``return`` in it calls ``on_break``."""
    code = caller.f_code
    offset = caller.f_lasti

    def watched() -> Iterator[Item]:
        try:
            yield from items
        except GeneratorExit:
            if _is_at_break(code) and not _is_in_loop(code, offset):
                on_break()
            raise

    return watched()


def _is_at_break(code: CodeType) -> bool:
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_code is not code:
        frame = frame.f_back
    return frame is not None and dis.opname[code.co_code[frame.f_lasti]] in DROPS_ITERATOR


def _is_in_loop(code: CodeType, offset: int) -> bool:
    """Return whether an instruction can be reached again without an exception, so that the training may go on."""
    instructions = list(dis.get_instructions(code))
    places = {instruction.offset: place for place, instruction in enumerate(instructions)}
    start = max(place for at, place in places.items() if at <= offset)
    reached = set()
    pending = [start + 1]
    while pending:
        place = pending.pop()
        if place in reached or place == len(instructions):
            continue
        reached.add(place)
        instruction = instructions[place]
        if instruction.opcode in (*dis.hasjrel, *dis.hasjabs):
            pending.append(places[instruction.argval])
        if not instruction.opname.startswith(_NEVER_FALLS_THROUGH):
            pending.append(place + 1)
    return start in reached
