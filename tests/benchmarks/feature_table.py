"""The features that `tests.benchmarks.bench_features` times, each with its interfaces and its yardstick."""

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import workbench as wb
from tests.benchmarks import feature_inputs as inputs
from workbench.config import RunConfig

ARRAYS = "numpy"
TABLES = "xarray, icechunk, zarr"
TRAINING = f"{TABLES}, jax, optax, numba"
PLOTS = f"{TABLES}, panel, holoviews.plotting.bokeh"
"""Libraries that a command cannot do without."""


class Case(NamedTuple):
    """The arguments of a feature: a size, the input of that size, and a path that does not exist yet."""

    size: str
    path: Path
    out: Path

    @property
    def config(self) -> RunConfig:
        return inputs.configure(self.size)

    @property
    def runs(self) -> list[Path]:
        """The runs of a sweep."""
        return sorted(config.parent for config in self.path.glob("*/config.toml"))

    def copy(self) -> Path:
        """Return a copy of the input, for a feature that stores its answer there."""
        return Path(shutil.copytree(self.path, self.out))


class Feature(NamedTuple):
    """A row of the survey.

    Attributes
    ----------
    write_input
        Writes the input of a size to a path with the ``suffix``.
    python
        The call, in a process that has imported the package.
    command
        The words after ``workbench``, with ``{path}`` and ``{out}``; ``{runs}`` and ``{copy}`` as `Case` has them.
    page
        Name of the dashboard's page that shows the input.
    least_work
        The yardstick. A command may also take the time to import its ``libraries``.
    learner_command
        For a ``command`` that starts a syncer, that of each learner, with ``{address}`` and ``{learner}``.
    is_live
        Whether the input is a run that is training, which all such features share.
    """

    write_input: Callable[[Path, str], None] | None = None
    python: Callable[[Case], object] | None = None
    command: str | None = None
    page: str | None = None
    least_work: Callable[[Case], object] | None = None
    libraries: str = TABLES
    suffix: str = ""
    sizes: tuple[str, ...] = inputs.SIZES
    learner_command: str | None = None
    is_live: bool = False


def _train(case: Case) -> None:
    inputs.train_alone(case.config)


def _train_rest(case: Case) -> None:
    inputs.train_alone(inputs.configure(case.size, rounds=inputs.ROUNDS_LEFT))


def _resume_real(case: Case) -> None:
    run = wb.resume(case.copy())
    assert isinstance(run, wb.Run)
    run.wait()


def _train_runs(count: int) -> None:
    for seed in range(count):
        inputs.train_alone(inputs.configure("small", rounds=inputs.TINY["rounds"], learners=4, seed=seed))


def _read(case: Case) -> None:
    inputs.read_columns(case.path)


def _read_runs(case: Case) -> None:
    for run in case.runs:
        inputs.read_columns(run)


def _read_weights(case: Case) -> None:
    inputs.copy_weights(case.path)


def _fine_tune(case: Case) -> None:
    data = {"data": str(case.path), "data.tokenizer": str(case.path.with_suffix("")), "model.seq_len": 256}
    wb.train_virtual(inputs.configure("small", learners=1, rounds=2, eval_every=0, **data), case.out)


def _score(case: Case) -> None:
    run = case.copy()
    wb.evaluate_tasks(run, [str(inputs.write_choices(run))])


def _export(format: str, write_input: Callable[[Path, str], None], least_work: Callable[[Case], None]) -> Feature:
    return Feature(
        write_input,
        python=lambda case: wb.export(case.path, format, case.out),
        command=f"export {{path}} --format {format} --out {{out}}",
        least_work=least_work,
    )


def _control(act: Callable[[wb.Run], object], command: str) -> Feature:
    return Feature(
        python=lambda case: act(wb.attach(case.path)), command=command, libraries="zmq", sizes=SMALL, is_live=True
    )


WORK_WITHOUT_INPUT = (_train, _train_rest)
SMALL = ("small",)
CHIPS = {"small": 16_384, "large": 2_400_000}

FEATURES = {
    "help": Feature(command="train --help", libraries="argparse", sizes=SMALL),
    "keys": Feature(command="keys {out}", libraries="zmq", sizes=SMALL),
    "examples": Feature(command="examples {out}", libraries="shutil", sizes=SMALL),
    "doctor": Feature(command="doctor", libraries=TRAINING, sizes=SMALL),
    "fuzz": Feature(command="fuzz --seeds 10 --processes 1", libraries=ARRAYS, sizes=SMALL),
    "train": Feature(
        inputs.write_config,
        python=lambda case: wb.train_virtual(case.config, case.out),
        command="train --config {path} --clock virtual --out {out}",
        least_work=_train,
        libraries=TRAINING,
        suffix=".toml",
    ),
    "launch": Feature(
        inputs.write_config,
        python=lambda case: wb.launch(case.config, case.out).wait(),
        command="train --config {path} --out {out}",
        least_work=_train,
        libraries=TRAINING,
        suffix=".toml",
        sizes=SMALL,
    ),
    "standalone": Feature(
        inputs.write_config,
        command="syncer --listen tcp://127.0.0.1:0 --config {path} --out {out}",
        learner_command="learner --connect {address} --learner {learner} --config {path}",
        least_work=_train,
        libraries=TRAINING,
        suffix=".toml",
        sizes=SMALL,
    ),
    "resume": Feature(
        inputs.write_stopped_run, _resume_real, "resume {copy}", least_work=_train_rest, libraries=TRAINING, sizes=SMALL
    ),
    "resume_virtual": Feature(
        inputs.write_interrupted_run,
        python=lambda case: wb.resume(case.copy()),
        command="resume {copy}",
        least_work=_train_rest,
        libraries=TRAINING,
    ),
    "live": Feature(page="live", least_work=_read, sizes=SMALL, is_live=True),
    "control": _control(lambda run: run.status(), "control {path} status"),
    "control_set": _control(lambda run: run.set(merge="mean"), "control {path} set merge=rda"),
    "control_fault": _control(lambda run: run.slow(1), "control {path} slow 2"),
    "checkpoint": _control(lambda run: run.checkpoint(), "checkpoint {path}"),
    "gossip": Feature(
        python=lambda case: wb.train_virtual(inputs.configure(case.size, method="noloco", rounds=40), case.out),
        least_work=lambda case: inputs.train_alone(inputs.configure(case.size, method="noloco", rounds=40)),
    ),
    "chats": Feature(
        inputs.write_chats, python=_fine_tune, least_work=lambda case: inputs.tokenize_chats(case.path), suffix=".jsonl"
    ),
    "sweep": Feature(
        inputs.write_sweep_file,
        python=lambda case: wb.sweep(case.path, out=case.out),
        command="sweep {path} --out {out}",
        least_work=lambda case: _train_runs(2 * inputs.SEEDS[case.size]),
        libraries=TRAINING,
        suffix=".toml",
    ),
    "tune": Feature(
        inputs.write_sweep_file,
        python=lambda case: wb.sweep(case.path, out=case.out, tune=True),
        least_work=lambda case: _train_runs(24),  # about 10 for each arm, and the sweep's own
        suffix=".toml",
        sizes=SMALL,
    ),
    "replay": Feature(
        inputs.write_run,
        lambda case: wb.replay(case.path).check_all(),
        "replay {path}",
        least_work=_train,
        libraries=TRAINING,
    ),
    "audit": Feature(inputs.write_run, lambda case: wb.audit(case.path), least_work=_train, sizes=SMALL),
    "geometry": Feature(inputs.write_run, lambda case: wb.geometry(case.copy()), least_work=_train, sizes=SMALL),
    "evaluate": Feature(
        inputs.write_run,
        python=lambda case: wb.evaluate(case.copy(), at=[45]),
        command="evaluate {copy} --at 45",
        least_work=_train,
        libraries=TRAINING,
        sizes=SMALL,
    ),
    "what_if": Feature(
        inputs.write_run,
        python=lambda case: wb.what_if(case.path, without="kill", out=case.out),
        command="what-if {path} --without kill --out {out}",
        least_work=_train,
        libraries=TRAINING,
        sizes=SMALL,
    ),
    "effect": Feature(
        inputs.write_run,
        python=lambda case: wb.effect(case.copy(), without="kill", pairs=2),
        least_work=lambda case: [_train(case) for _ in range(4)],
        sizes=SMALL,
    ),
    "check_part": Feature(python=lambda case: wb.testing.check_part("merge", "rda"), sizes=SMALL),
    "train_tiny": Feature(
        python=lambda case: wb.testing.train_tiny(out=case.out), least_work=lambda case: _train_runs(1), sizes=SMALL
    ),
    "inspect": Feature(
        inputs.write_long_tape, lambda case: wb.open_tape(case.path).wb.summary(), "inspect {path}", "replay", _read
    ),
    "share": Feature(
        inputs.write_long_tape,
        python=lambda case: wb.views.share(case.path, case.out.with_suffix(".html")),
        command="share {path} --out {out}.html",
        least_work=_read,
        libraries=PLOTS,
    ),
    "csv": _export("csv", inputs.write_long_tape, _read),
    "netcdf": _export("netcdf", inputs.write_long_tape, _read),
    "perfetto": _export("perfetto", inputs.write_long_tape, _read),
    "tensorboard": _export("tensorboard", inputs.write_run, _read),
    "svg": Feature(
        inputs.write_run, command="export {path} --format svg --out {out}.svg", least_work=_read, libraries=PLOTS
    ),
    "gif": Feature(
        inputs.write_run,
        python=lambda case: wb.views.gif(case.path, case.out.with_suffix(".gif")),
        command="export {path} --format gif --out {out}.gif",
        least_work=_read,
        libraries=PLOTS,
    ),
    "hf": _export("hf", inputs.write_model, _read_weights),
    "orbax": _export("orbax", inputs.write_model, _read_weights)._replace(libraries="orbax.checkpoint"),
    "sample": Feature(
        inputs.write_model,
        python=lambda case: wb.sample(case.path, "The syncer"),
        command="sample {path} --prompt The",
        least_work=_read_weights,
        libraries=f"{TABLES}, jax",
    ),
    "tasks": Feature(inputs.write_model, python=_score, least_work=_read_weights),
    "open_runs": Feature(inputs.write_sweep, lambda case: wb.open_runs(case.path), page="start", least_work=_read_runs),
    "verdict": Feature(
        inputs.write_sweep, lambda case: str(wb.verdict(case.path)), page="study", least_work=_read_runs
    ),
    "compare": Feature(
        inputs.write_sweep, lambda case: str(wb.compare(*case.runs)), "compare {runs}", "compare", _read_runs
    ),
    "share_sweep": Feature(
        inputs.write_sweep, command="share {path} --out {out}.html", least_work=_read_runs, libraries=PLOTS
    ),
    "bundle": Feature(
        inputs.write_sweep,
        python=lambda case: wb.views.share(case.path, case.out.with_suffix(".zip")),
        command="share {path} --out {out}.zip",
        least_work=_read_runs,
    ),
    "import": Feature(
        inputs.write_trainer_log,
        python=lambda case: wb.import_logs([case.path], None, case.out),
        command="import {path} --out {out}",
        least_work=lambda case: inputs.parse_lines(case.path),
        suffix=".jsonl",
    ),
    "failure_log": Feature(
        inputs.write_failure_log,
        python=lambda case: wb.read_failures(case.path, nodes=2000, days=366),
        command="simulate --log {path} --nodes 2000 --log-days 366 --chips 16000 --learners 4 --seeds 1",
        least_work=lambda case: inputs.parse_failures(case.path),
        suffix=".csv",
    ),
    "simulate": Feature(python=lambda case: wb.simulate(chips=CHIPS[case.size]), page="simulator"),
    "plan": Feature(
        python=lambda case: str(wb.plan(chips=CHIPS[case.size], parameters=70e9)),
        command="simulate --plan --chips {chips} --set parameters=70G",
    ),
}
