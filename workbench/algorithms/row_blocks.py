"""Blocks of rows of a tensor that is spread over several fragments.

A block is a tensor of its own to manifest, wire and merge. Its name, such as ``embedding[04096:08192]``, says where it
belongs.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

_BLOCK_NAME = re.compile(r"(?P<tensor>.+)\[(?P<start>\d+):(?P<stop>\d+)\]")


def block_name(name: str, start: int, stop: int, rows: int) -> str:
    """Return the name of a block of a tensor's rows.

    Parameters
    ----------
    name : str
        The tensor's name.
    start, stop : int
        The block is ``tensor[start:stop]``.
    rows : int
        The tensor's number of rows. Numbers are padded to its digits, so that the names sort in the blocks' order.

    Examples
    --------
    >>> block_name("embedding", 0, 4096, 49152)
    'embedding[00000:04096]'
    """
    digits = len(str(rows))
    return f"{name}[{start:0{digits}}:{stop:0{digits}}]"


def whole_name(name: str) -> str:
    """Return the name of the tensor that a block of rows belongs to; any other name unchanged."""
    block = _BLOCK_NAME.fullmatch(name)
    if block is None:
        return name
    return block["tensor"]


def join_blocks(tensors: Mapping[str, Any], concatenate: Callable[[list[Any]], Any]) -> dict[str, Any]:
    """Return the tensors sorted by name, with their blocks of rows joined; ``concatenate`` is numpy's or JAX's."""
    blocks_by_tensor: dict[str, list[Any]] = {}
    for name in sorted(tensors):
        blocks = blocks_by_tensor.setdefault(whole_name(name), [])
        blocks.append(tensors[name])

    whole_tensors = {}
    for name, blocks in sorted(blocks_by_tensor.items()):
        if len(blocks) == 1:
            whole_tensors[name] = blocks[0]
        else:
            whole_tensors[name] = concatenate(blocks)
    return whole_tensors


def cut_blocks(tensors: Mapping[str, Any], names: Iterable[str]) -> dict[str, Any]:
    """Return the tensor or block of rows for each of ``names``, from whole tensors; the inverse of `join_blocks`."""
    selected = {}
    for name in names:
        block = _BLOCK_NAME.fullmatch(name)
        if block is None:
            selected[name] = tensors[name]
        else:
            tensor = tensors[block["tensor"]]
            selected[name] = tensor[int(block["start"]) : int(block["stop"])]
    return selected
