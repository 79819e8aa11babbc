"""`export`: a tape or a model in another program's format, written beside its name and renamed when complete.

Tables become a folder of CSV files, or one NetCDF-4 file with a group for each. `workbench.exporters.perfetto` writes
traces, `workbench.inference` models.
"""

import csv
import fnmatch
import json
import math
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import xarray as xr

from workbench.algorithms.round_schedule import RoundSchedule
from workbench.analysis.tables import RunLike, blocks, config_of, opened
from workbench.errors import ConfigError
from workbench.exporters.layouts import FOLDER_LAYOUTS
from workbench.exporters.model import write_hf, write_orbax
from workbench.exporters.perfetto import write_trace
from workbench.exporters.redaction import redact_tape, redact_weights
from workbench.inference.loading import folder_of, load_weights
from workbench.tape.checkpoints.weights import write_safetensors
from workbench.tape.errors import FULL, is_full, no_room
from workbench.tape.schema import DETAILS, GROUPS, INPUTS, GroupSpec, VariableSpec
from workbench.trackers.tensorboard import ScalarWriter, start_time_s
from workbench.utils.array_type import Array
from workbench.utils.files import name_draft, typed
from workbench.utils.ownership import FILE, TREE, FileLayout, foreign_files, name_files, remove_own
from workbench.utils.paths import local_path
from workbench.utils.run_layout import run_that_wrote

FORMULA = ("=", "+", "-", "@", "\t", "\r")
"""First letters of a text that a spreadsheet may execute."""
_DETAIL_ENCODER = json.JSONEncoder(sort_keys=True, default=str)
type CellConverter = Callable[[Any], Any]


def write_csv(tape: xr.DataTree, folder: Path) -> None:
    for group in GROUPS.values():
        if group.dim == "byte":
            continue
        with (folder / f"{group.name}.csv").open("w", encoding="utf-8", newline="") as file:
            csv.writer(file, lineterminator="\n").writerows(_rows(tape, group))


def guarded(text: str) -> str:
    """Return a text that no spreadsheet takes for a formula.

    Examples
    --------
    >>> guarded("=1+1"), guarded("L0")
    ("'=1+1", 'L0')
    """
    return f"'{text}" if text.startswith(FORMULA) else text


def _rows(tape: xr.DataTree, group: GroupSpec) -> Iterator[Sequence[str]]:
    """Return head and rows of a table."""
    table = tape[group.where].dataset
    variables = [v for v in group.variables if v.name in table]
    if group in (DETAILS, INPUTS):
        yield from _with_slices(tape, group, variables)
        return
    yield [name for v in variables for name in _heads(tape, v, table)]
    cells = [cell_of(v, list(tape.attrs["words"])) for v in variables]
    for columns in blocks(table, group.dim, [v.name for v in variables]):
        texts: list[list[str]] = []
        for cell, column in zip(cells, columns, strict=True):
            wide = column if column.ndim == 2 else column[:, None]
            texts += [_format_column(values, cell) for values in wide.T]
        yield from zip(*texts, strict=True)


def _format_column(values: Array, cell: CellConverter) -> list[str]:
    """Return the cells of a column, (row,). Most values recur, so each is converted only once."""
    keys = values
    if values.dtype.kind == "f":  # by their bits, so that 0.0 and -0.0 stay apart
        keys = values.view(f"u{values.itemsize}")
    _, first_rows, codes = np.unique(keys, return_index=True, return_inverse=True)
    texts = np.array([str(cell(value)) for value in values[first_rows].tolist()], object)
    return list(texts[codes].tolist())


def _heads(tape: xr.DataTree, variable: VariableSpec, table: xr.Dataset) -> list[str]:
    if not variable.axis:
        return [variable.name]
    places = range(table.sizes.get(variable.axis, 0))
    letter = {"learner": "L", "fragment": "p"}.get(variable.axis, "")
    labels = tape.wb.labels if variable.axis == "process" else [f"{letter}{at}" for at in places]
    return [f"{variable.name}_{labels[at] if at < len(labels) else at}" for at in places]


def cell_of(variable: VariableSpec, words: list[str]) -> CellConverter:
    """Return the function that turns a variable's value into a cell."""
    if variable.words:
        return lambda code: guarded(words[code]) if 0 <= code < len(words) else ""
    if variable.flags:
        meanings = dict(variable.flags)
        return lambda code: meanings.get(code, "")
    if variable.dtype == "string":
        return lambda text: guarded(str(text))
    if variable.numpy.kind == "f":
        return lambda number: "" if math.isnan(number) else repr(number)
    empty = variable.fill if variable.fill in (-1, -2) else None
    return lambda number: "" if number == empty else number


def _with_slices(tape: xr.DataTree, group: GroupSpec, variables: list[VariableSpec]) -> Iterator[Sequence[str]]:
    """Return the rows of a table with slices of bytes: details as JSON, inputs as hex."""
    table = tape[group.where].dataset
    data = tape[group.where].dataset["data"]
    plain = [v for v in variables if v.name not in ("offset", "bytes")]
    cells = [cell_of(v, []) for v in plain]
    yield [*(v.name for v in plain), "detail" if group is DETAILS else "data_hex"]
    for *columns, offset, length in blocks(table, group.dim, [*(v.name for v in plain), "offset", "bytes"]):
        if not len(offset):
            continue
        first = int(offset.min())
        slab = np.asarray(data[first : int((offset + length).max())].values).tobytes()
        starts = (offset - first).tolist()
        texts = [_text(group, slab[start : start + size]) for start, size in zip(starts, length.tolist(), strict=True)]
        yield from zip(*map(_format_column, columns, cells, strict=True), texts, strict=True)


def _text(group: GroupSpec, piece: bytes) -> str:
    if group is INPUTS:
        return piece.hex()
    return guarded(_DETAIL_ENCODER.encode(msgspec.msgpack.decode(piece)[0]))


LEVEL = 4
"""Compression of the arrays (zlib)."""


def write_netcdf(tape: xr.DataTree, path: Path) -> None:
    """Write a tape; `xarray.open_datatree` reads the same tables and attributes back.

    Attributes that NetCDF cannot hold (tables, none, booleans, lists of texts) are written as JSON. The root lists
    their names in ``json_attributes``.
    """
    datasets = {node.path: _with_portable_attrs(node.to_dataset(inherit=False)) for node in tape.subtree}
    tree = xr.DataTree.from_dict(datasets)
    encoding = {
        where: {str(name): {"zlib": True, "complevel": LEVEL} for name in data.variables if data[name].dtype != object}
        for where, data in datasets.items()
    }
    # on a full disk HDF5 gives no clear error and keeps the file open: write to memory first
    content = tree.to_netcdf(None, engine="h5netcdf", format="NETCDF4", encoding=encoding)
    path.write_bytes(content)


def _with_portable_attrs(data: xr.Dataset) -> xr.Dataset:
    plain = data.copy(deep=False)
    plain.attrs = _attributes(plain.attrs)
    for variable in plain.variables.values():
        variable.attrs = _attributes(variable.attrs)
    return plain


def _attributes(attrs: Any) -> dict[str, Any]:
    texts = sorted(str(name) for name, value in attrs.items() if not _fits(value))
    encoded = {str(name): json.dumps(value) if name in texts else value for name, value in attrs.items()}
    return {**encoded, "json_attributes": json.dumps(texts)} if texts else encoded


def _fits(value: Any) -> bool:
    numbers = isinstance(value, list) and bool(value) and all(type(item) in (int, float) for item in value)
    return type(value) in (str, int, float) or numbers


def write_tensorboard(tape: xr.DataTree, folder: Path) -> None:
    with closing(ScalarWriter(folder, start_time_s(folder_of(tape)), RoundSchedule.of(config_of(tape)))) as writer:
        writer.write(tape.wb.records())


class AtomicOutput:
    """File or folder to be written: a context manager that gives a temporary path, and renames the result at the end.

    After an error nothing is left. With ``force`` a file of that name is replaced, unless it is part of a run. A folder
    is replaced only if it holds nothing but its ``layout``, or its ``contents``: glob patterns, with a final slash for
    folders. A name that is taken, or cannot be one, raises a `ConfigError`; a full disk `StorageFull`.
    """

    def __init__(
        self,
        path: Path,
        *,
        folder: bool,
        force: bool,
        layout: FileLayout = FOLDER_LAYOUTS["csv"],
        contents: tuple[str, ...] | None = None,
    ) -> None:
        if contents is not None:
            layout = {fnmatch.translate(name.rstrip("/")): TREE if name.endswith("/") else FILE for name in contents}
        self._layout = layout
        self.path = local_path(path, "--out")
        self._folder = folder
        self._force = force
        if not str(path).strip() or "\0" in str(path) or path.name in ("", ".."):
            raise ConfigError(f"--out {str(path)!r} is not a name; type --out NAME, for example --out trace.json")
        self._partial = name_draft(path)
        try:
            self._check()
            self._partial.lstat()
        except FileNotFoundError:
            pass  # the name is one that a file may have
        except OSError as error:
            raise ConfigError(f"--out {str(path)[:80]}: {error.strerror}; type another name") from error

    def _check(self) -> None:
        path = self.path
        parent = self.path.resolve().parent
        self._check_taken()
        if not parent.is_dir():
            mkdir_command = f"mkdir -p {typed(parent)}"
            raise ConfigError(f"--out {path}: the folder {parent} does not exist; make it first ({mkdir_command})")
        if not os.access(parent, os.W_OK | os.X_OK):
            raise ConfigError(f"--out {path}: the folder {parent} cannot be written; type a name in another folder")

    def _check_taken(self) -> None:
        path = self.path
        if not os.path.lexists(path):
            return
        if path.is_dir() and not self._folder:
            raise ConfigError(f"--out {path}: this is a folder; this format is one file, type a name in it")
        if self._folder and not path.is_dir():
            raise ConfigError(f"--out {path}: this is a file; this format is a folder of files, type another name")
        if not (path.is_dir() or path.is_file()) or path.is_symlink():
            raise ConfigError(f"--out {path} is not a regular file, and is never replaced; type another name")
        if self._folder and (foreign := foreign_files(path, self._layout)):
            raise ConfigError(
                f"--out {path} exists and holds {name_files(foreign, path)}, which no export of this format wrote; "
                "type another name",
                code="conflict",
                key="out",
            )
        if not self._folder and (run := run_that_wrote(path)):
            line = f"--out {path} is part of the run in {run}, and is never replaced; type another name"
            raise ConfigError(line, code="conflict", key="out")
        if not self._force:
            raise ConfigError(f"--out {path} exists; type --force to replace it, or another name")

    def __enter__(self) -> Path:
        try:
            if self._folder:
                self._partial.mkdir(mode=0o700)
            else:  # only tried: its writer makes the file
                self._partial.touch(mode=0o600)
                self._partial.unlink()
        except OSError as error:  # nothing can be written there whatever the mode, as in /proc
            if error.errno in FULL:
                raise no_room(self.path, "nothing of it is left") from error
            parent = self.path.resolve().parent
            raise ConfigError(
                f"--out {self.path}: nothing can be written to the folder {parent} ({error.strerror}); type a name in "
                "another folder"
            ) from error
        return self._partial

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        try:
            if error is None:
                self._check_taken()  # it may have appeared, or changed, in the meantime
                if self._folder:
                    remove_own(self.path, self._layout)
                os.replace(self._partial, self.path)
        finally:
            self._remove(self._partial)
        if is_full(error):
            raise no_room(self.path, "what was begun is removed") from error

    @staticmethod
    def _remove(path: Path) -> None:
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)


WRITERS: dict[str, Callable[[xr.DataTree, Path], None]] = {
    "perfetto": write_trace,
    "netcdf": write_netcdf,
    "csv": write_csv,
    "tensorboard": write_tensorboard,
}
"""Writer of each format for a tape."""
MODEL_FORMATS = ("hf", "safetensors", "orbax")


def export(
    run: RunLike,
    format: str,
    out: str | Path,
    *,
    force: bool = False,
    checkpoint: int | None = None,
    recompute: bool = False,
    trust: Any = False,
    tokenizer: str | None = None,
) -> Path:
    """Write a run's tape, or its trained model, in another format.

    Parameters
    ----------
    run : path or xarray.DataTree
        Run folder, tape, or an open tape.
    format : str
        ``perfetto``: a Chrome trace in JSON, which ui.perfetto.dev opens (compressed if the name ends in ``.gz``);
        ``netcdf``: one file with a group for each table, which `xarray.open_datatree` reads back; ``csv``: a folder
        with a file for each table; ``tensorboard``: a folder with an event file. For the model, ``hf``: a folder for
        transformers; ``safetensors``: one file; ``orbax``: a checkpoint folder. For the command's formats ``gif`` and
        ``svg``, call `workbench.views.gif` and `workbench.views.svg`.
    out : path
        The file or folder to write.
    force : bool
        Replace a file that is no part of a run, or a folder that holds only an earlier export of this format.
    checkpoint : int, optional
        For a model: number of a checkpoint; by default the weights after the last merge.
    recompute : bool
        For a model: replay the tape to get its weights, as `workbench.load_weights` does.
    trust : bool, function or list of functions
        With ``recompute``: see `workbench.replay`.
    tokenizer : str, optional
        For ``hf``: ``hf:NAME`` or a ``tokenizer.json``, if the run read token ids and recorded no tokenizer.

    Returns
    -------
    Path
        The written file or folder; it appears under its name when it is complete.

    Raises
    ------
    ConfigError
        An unknown format, or a name that is taken or cannot be written.
    TapeError
        There is no tape, or the weights are missing or damaged.

    Notes
    -----
    Keys and passwords in the run's command, settings, parts and messages are replaced by ``…``.

    A byte-level model is exported with a tokenizer whose ids are the bytes of UTF-8, with byte 0 as its end-of-document
    token.

    If the weights descend from a published model, whether directly or through other runs and exports, ``hf`` keeps that
    model's stop tokens, generation settings and tokenizer settings, and the named chat templates of a local folder.
    Their files are read when you export, and you get a warning if any of them is no longer available. A run that was
    trained from scratch keeps none of these settings.

    The tokenizer's class is always ``PreTrainedTokenizerFast``, which produces the same token ids as in training. For a
    ``qwen2`` model, ``AutoTokenizer`` of transformers 5 ignores the class and splits text as Qwen does. If such a run
    has another tokenizer, the export warns you, and you should load the tokenizer with
    ``PreTrainedTokenizerFast.from_pretrained``.

    No ``model_type`` of transformers supports both ``model.qkv_bias`` and ``model.qk_norm``.

    Examples
    --------
    >>> wb.export("runs/first", "perfetto", "first.json")   # doctest: +SKIP
    """
    formats = (*WRITERS, *MODEL_FORMATS)
    if format not in formats:
        raise ConfigError(f"format {format!r} is unknown; allowed: {', '.join(formats)}; pictures: wb.views")
    if (tokenizer and format != "hf") or (format in WRITERS and (recompute or checkpoint is not None)):
        raise ConfigError(f"checkpoint and recompute are for models, and tokenizer is for hf; the format is {format}")
    target = AtomicOutput(Path(out), folder=format in FOLDER_LAYOUTS, force=force, layout=FOLDER_LAYOUTS.get(format))
    if format in WRITERS:
        tape = redact_tape(opened(run), with_bytes=format in ("csv", "netcdf"))
        with target as partial:
            WRITERS[format](tape, partial)
        return target.path
    weights = load_weights(run, checkpoint=checkpoint, recompute=recompute, trust=trust)
    if str(target.path.resolve()) == weights.config.model.pretrained:
        raise ConfigError(f"--out {out} has the run's initial weights, which its replay needs; type another name")
    with target as partial:
        if format == "hf":
            write_hf(weights, partial, folder_of(run), tokenizer)
        elif format == "orbax":
            write_orbax(redact_weights(weights), partial)
        else:
            write_safetensors(redact_weights(weights), partial)
    return target.path
