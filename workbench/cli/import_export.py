"""Verbs ``import`` and ``export``: tapes from the logs of other trainers, and in the formats of other programs."""

import argparse
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from workbench.cli.options import Parser
from workbench.cli.output import dim, print_result
from workbench.errors import ConfigError
from workbench.importers.notation import Notation
from workbench.utils.files import typed
from workbench.utils.formatting import plural
from workbench.utils.progress import reporting

if TYPE_CHECKING:
    from workbench.importers.api import Imported

TABLES = ("perfetto", "netcdf", "csv", "tensorboard")
"""Keys of `workbench.exporters.api.WRITERS`."""
PICTURES = {"gif": ("start_s", "end_s", "theme", "speed"), "svg": ("start_s", "end_s", "theme", "picture")}
"""Formats of pictures, with the arguments that they take."""
WEIGHTS = ("checkpoint", "recompute", "trust")
MODELS = {"hf": (*WEIGHTS, "tokenizer"), "safetensors": WEIGHTS, "orbax": WEIGHTS}
"""Formats of models, with the arguments that they take."""
FLAGS = {"start_s": "--from", "end_s": "--to"} | {
    name: f"--{name}" for name in ("speed", "picture", "theme", *MODELS["hf"])
}
"""Flags that only some formats have, by the name of their argument."""
CHECKPOINT_HELP = "weights of this checkpoint (default: those after the last merge)"
TOKENIZER_HELP = "hf:OWNER/NAME or a tokenizer.json, for a run on token ids that recorded none"


def add_import(parser: Parser) -> None:
    from workbench.importers.field_map import KEYS

    keys = "\n".join(f"  {line}" for line in KEYS.splitlines())
    parser.description = f"{parser.description}\n\nMAP.toml names the fields of a line by what they mean:\n\n{keys}"
    parser.flag("files FILE", "logs, in any order, or folders of them", Path, nargs="+")
    parser.flag("--map MAP.toml", "file that names the fields (default: they are recognised)", Path)
    parser.flag("--suggest-map", "print a map for the first FILE, and import nothing")
    parser.shared("--decimal", "--date-order")
    parser.flag("--out RUN", "folder of the run; new or empty", Path)


def run_import(arguments: argparse.Namespace) -> int:
    """Make a tape of the logs of another trainer: JSON lines, JSON documents, CSV,
    console text or TensorBoard's event files, as Hugging Face, Lightning, W&B,
    MLflow, torchtitan, MaxText, NeMo, Megatron and torchft write them.

    Fields are recognised by their usual names, and the command prints which ones.
    If any are wrong, name them in a map. A log does not record which event caused
    which, so the order is derived. The lines of one replica are ordered by time, a
    sync lies between two steps of each participant, and all other events count as
    concurrent. You can use inspect, compare and export on the tape, and they say
    which figures the log cannot support.
    """
    from workbench.importers.api import import_logs

    if arguments.suggest_map:
        _print_suggested_map(arguments.files[0], Notation(arguments.decimal, arguments.date_order))
        return 0
    if arguments.out is None:
        raise ConfigError("--out is missing: the folder of the run, for example --out runs/imported")
    with reporting("importing") as report:
        imported = import_logs(
            arguments.files,
            arguments.map,
            arguments.out,
            progress=lambda share, stage: report(int(100 * share), 100, f"% {stage}"),
            decimal=arguments.decimal,
            date_order=arguments.date_order,
        )
    print_result(arguments.json, imported._asdict(), _render_import(imported, has_map=arguments.map is not None))
    return 0


def _render_import(imported: Imported, has_map: bool) -> Iterator[Any]:
    """Yield what an import has read and made, what the logs lack, and the next command.

    The recognised fields are listed only if the user gave no map of them (``has_map``).
    """
    contents = [
        plural(len(imported.replicas), "replica"),
        plural(imported.steps, "step"),
        plural(imported.syncs, "sync"),
    ]
    if imported.evaluations:
        contents.append(plural(imported.evaluations, "evaluation"))
    unused = {
        "of neither": imported.skipped,  # lines that report neither a step nor a sync
        "cut off at the end of a file": imported.torn,
        "damaged": imported.damaged,
    }
    lines = [plural(imported.lines, "line"), *(f"{count:,} {kind}" for kind, count in unused.items() if count)]
    yield f"{imported.path}: {', '.join(contents)} from {', '.join(lines)}"

    if not has_map:
        for fields in imported.recognised:
            yield f"recognised {fields}"
    for remark in imported.remarks:
        yield f"note: {remark}"
    yield dim(f"not in the log: {', '.join(imported.untold)}")
    yield f"more: workbench inspect {typed(imported.path)}"


def _print_suggested_map(path: Path, notation: Notation) -> None:
    """Print a map for a log, or for the first log in a folder."""
    from workbench.importers.detect_fields import suggest_map
    from workbench.importers.field_map import find_logs
    from workbench.importers.parsers import open_log
    from workbench.importers.validate import check_files

    log = find_logs([path])[0]
    check_files([log])
    print(suggest_map(open_log(log, notation)))


def add_checkpoint(parser: Parser, prefix: str = "") -> None:
    """Add the flag --checkpoint, whose help begins with ``prefix``."""
    parser.add_argument("--checkpoint", metavar="N", type=int, help=prefix + CHECKPOINT_HELP)


def add_export(parser: Parser) -> None:
    parser.shared("run")
    formats = (*MODELS, *TABLES, *PICTURES)
    parser.add_argument("--format", metavar="FORMAT", choices=formats, required=True, help=", ".join(formats))
    parser.flag("--out PATH", "file, or folder for hf, orbax, csv and tensorboard; must not exist yet", required=True)
    parser.flag("--force", "replace an existing file, or a folder that holds only an export of this format")
    add_checkpoint(parser, prefix="models: ")
    parser.flag("--recompute", "models: replay the tape, for a run that stores no weights; needs the corpus")
    parser.shared("--trust")
    parser.flag("--tokenizer NAME", f"hf: {TOKENIZER_HELP}")
    parser.flag("--from S", "gif, svg: begin at this time [s from the start of training]", float, dest="start_s")
    parser.flag("--to S", "gif, svg: end at this time", float, dest="end_s")
    parser.flag("--speed X", "gif: seconds of the run that one second of the animation shows", float)
    parser.flag("--picture", "svg: what is drawn (default: lanes)", ("lanes", "grid"))
    parser.flag("--theme", "gif, svg (default: light)", ("light", "dark"))


def run_export(arguments: argparse.Namespace) -> int:
    """Write a run's model or tape in another program's format.
    hf: a folder for transformers and lm-eval, with weights, config and tokenizer.
    safetensors, orbax: the params of any model under their own names. All three
    read the stored weights, and check them against the recorded digests.
    tensorboard: losses, learning rate, gradient norm and merges as scalars.
    perfetto: a Chrome trace in JSON for ui.perfetto.dev (drop the file on the
    page), with steps, rounds and their states, merges, faults, and arrows from
    contributions to merges to folds. A name that ends in .gz is compressed.
    netcdf: one file, a group for each table; xarray.open_datatree reads it.
    csv: a folder with a file for each table; text that a spreadsheet would take
    for a formula begins with an apostrophe.
    gif: an animation of the learner grid, over the whole run or between --from and
    --to. It lasts at most 20 s, unless you set its --speed.
    svg: the learners' lanes in that time, or with --picture grid their final state.
    """
    from workbench.training.devices.process_setup import stay_on_cpu

    stay_on_cpu()
    path = _export_run(
        arguments.run, arguments.format, arguments.out, force=arguments.force, **_read_format_flags(arguments)
    )
    files = [path]
    contents = "one file"
    if path.is_dir():
        files = [file for file in path.rglob("*") if file.is_file()]
        contents = plural(len(files), "file")
    size_bytes = sum(file.stat().st_size for file in files)
    data = {"format": arguments.format, "out": path, "files": len(files), "bytes": size_bytes}
    print_result(arguments.json, data, [f"{path}: {contents}, {size_bytes:,} bytes"])
    return 0


def _read_format_flags(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return those of `FLAGS` that were given; refuse any that the format does not take."""
    given = {}
    for name in FLAGS:
        value = getattr(arguments, name)
        if value is not None and value is not False:  # 0 is a value
            given[name] = value

    allowed = {**PICTURES, **MODELS}.get(arguments.format, ())
    refused = [FLAGS[name] for name in given if name not in allowed]
    if refused:
        raise ConfigError(f"{', '.join(refused)} has no effect with --format {arguments.format}; leave it out")
    return given


def _export_run(run: Path, file_format: str, out: str, picture: str = "lanes", **flags: Any) -> Path:
    """Write a run in a format, and return the path of the result. ``picture`` is what an SVG shows."""
    if file_format not in PICTURES:
        from workbench.exporters.api import export

        return export(run, file_format, out, **flags)

    from workbench.views.animation import gif, svg

    if file_format == "gif":
        return gif(run, out, **flags)
    return svg(run, out, what=picture, **flags)
