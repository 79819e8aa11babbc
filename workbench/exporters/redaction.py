"""Tapes and weights without the keys of their run, as they are exported."""

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec
import numpy as np
import xarray as xr

from workbench.analysis.tables import blocks
from workbench.config import from_toml, to_toml
from workbench.config.keys import COMMAND
from workbench.tape.checkpoints.weights import RunWeights
from workbench.tape.schema import DETAILS, GROUPS, INPUTS, REDACTED, attributes
from workbench.utils.files import read_toml, write_toml
from workbench.utils.keys.redactor import KeyRedactor
from workbench.utils.keys.search import TextKind


def redact_weights(weights: RunWeights) -> RunWeights:
    """Return weights whose configuration has no keys."""
    toml = to_toml(weights.config)
    redacted = _redact_toml(toml, KeyRedactor(command=weights.config.script.command))
    return weights if redacted == toml else weights._replace(config=from_toml(redacted))


def redact_tape(tape: xr.DataTree, with_bytes: bool) -> xr.DataTree:
    """Return a tape without keys; the tape itself if it has none. One that lost what a replay needs is `REDACTED`.

    ``with_bytes`` includes the encoded details and inputs, which only the formats with all tables hold.
    """
    keys = KeyRedactor(command=read_toml(tape.attrs.get("config") or "").get(COMMAND, ()))
    attrs = _redact_header(tape.attrs, keys)
    changes = {name: _redact_texts(table.dataset, keys) for name, table in tape.children.items()}
    for group in (DETAILS, INPUTS) if with_bytes else ():
        changes[group.name] |= _redact_slices(tape[group.where].dataset, group.dim, keys)
    if attrs == tape.attrs and not any(changes.values()):
        return tape
    if "value" in changes["settings"] or any(attrs.get(name) != tape.attrs.get(name) for name in ("config", "parts")):
        attrs[REDACTED] = 1
    redacted = tape.copy()
    redacted.attrs = attrs
    for name, columns in changes.items():
        if columns:
            table = tape[name].to_dataset()
            variables = {key: (table[key].dims, values, table[key].attrs) for key, values in columns.items()}
            redacted[name].dataset = table.assign(variables)
    _spread_words(redacted)
    return redacted


def _spread_words(tape: xr.DataTree) -> None:
    """Give each column of codes the tape's vocabulary, which its attributes repeat."""
    for group in GROUPS.values():
        columns = tape[group.where].variables
        for variable in group.variables:
            if variable.words and variable.name in columns:
                columns[variable.name].attrs = attributes(variable, tape.attrs["words"])


def _redact_header(attrs: Mapping[Any, Any], keys: KeyRedactor) -> dict[Any, Any]:
    header: dict[Any, Any] = keys.data(dict(attrs))
    if attrs.get("config"):
        header["config"] = _redact_toml(attrs["config"], keys)
    if isinstance(attrs.get("parts"), dict):
        header["parts"] = {digest: keys.text(source, TextKind.SOURCE) for digest, source in attrs["parts"].items()}
    return header


def _redact_toml(toml: str, keys: KeyRedactor) -> str:
    settings = read_toml(toml)
    redacted = keys.data(settings)
    return toml if redacted == settings else write_toml(redacted)


def _redact_texts(table: xr.Dataset, keys: KeyRedactor) -> dict[str, np.ndarray]:
    """Return the columns of text that have a key, without it."""
    columns = {}
    for name, column in table.data_vars.items():
        if column.dtype.kind in "OUT":
            texts = column.values.tolist()
            if (redacted := keys.data(texts)) != texts:
                columns[str(name)] = np.array(redacted, object)
    return columns


def _redact_slices(table: xr.Dataset, dim: str, keys: KeyRedactor) -> dict[str, np.ndarray]:
    """Return the new columns of a table whose rows are msgpack; none if no row has a key."""
    if all(_redact_msgpack(piece, keys) is piece for piece in _read_slices(table, dim)):
        return {}
    pieces = [_redact_msgpack(piece, keys) for piece in _read_slices(table, dim)]
    sizes = np.array(list(map(len, pieces)), np.int64)
    return {"offset": sizes.cumsum() - sizes, "bytes": sizes, "data": np.frombuffer(b"".join(pieces), np.uint8)}


def _read_slices(table: xr.Dataset, dim: str) -> Iterator[bytes]:
    for offsets, sizes in blocks(table, dim, ["offset", "bytes"]):
        if len(offsets):
            first = int(offsets.min())
            slab = table["data"][first : int((offsets + sizes).max())].values.tobytes()
            starts = (offsets - first).tolist()
            yield from (slab[start : start + size] for start, size in zip(starts, sizes.tolist(), strict=True))


def _redact_msgpack(piece: bytes, keys: KeyRedactor) -> bytes:
    try:
        content = msgspec.msgpack.decode(piece)
    except msgspec.DecodeError:  # the journal takes any bytes as an input
        return piece
    redacted = keys.data(content)
    return piece if redacted == content else msgspec.msgpack.encode(redacted)
