import importlib
import inspect
import pydoc
import subprocess
import sys

import pytest

import workbench

HEAVY = ("jax", "flax", "numpy", "numba", "xarray", "zarr", "icechunk", "rich")
COMPILERS = ("jax", "flax", "numba", "scipy", "xarray", "zarr", "icechunk")
PLOTTING = ("bokeh", "datashader", "holoviews", "hvplot", "matplotlib", "panel", "plotly")


@pytest.mark.usefixtures("real_processes")
@pytest.mark.parametrize(
    ("modules", "unwanted"),
    [
        ("workbench", HEAVY + PLOTTING),
        ("workbench.cli.main, workbench.cli.train, workbench.cli.live, workbench.engine.launch", COMPILERS + PLOTTING),
        ("workbench.engine.supervisor.process", COMPILERS + PLOTTING),  # it reads the run's text while it loads them
        ("workbench.tape.recorder", ("jax", "numba", "xarray", "pandas")),
        ("workbench.sweeps.sweep, workbench.engine.transport.sockets, workbench.cli.doctor", ("jax", "numba")),
        ("workbench.dashboard.replay.page, workbench.exporters.api", ("jax", "flax", "optax")),
        ("workbench.dashboard.server", ("jax", "numba", "holoviews")),  # so that a page can say why one fails to load
    ],
    ids=["package", "starting", "watching", "recording", "planning", "showing", "server"],
)
def test_import_loads_no_unneeded_library(modules: str, unwanted: tuple[str, ...]) -> None:
    """A run's first process begins only when the command has loaded."""
    code = f"import sys, {modules}; print([m for m in {unwanted!r} if m in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


def test_public_names_come_from_their_modules() -> None:
    from workbench.config import RunConfig

    assert workbench.RunConfig is RunConfig
    assert workbench.preset("tiny-4").learners == workbench.presets()["tiny-4"].learners
    assert set(workbench.__all__) <= set(dir(workbench))
    assert {name for name in dir(workbench) if not name.startswith("_")} <= set(workbench.__all__)


def test_an_unknown_name_is_refused_with_those_there_are() -> None:
    with pytest.raises(AttributeError, match=r"'lunch'; it has .*RunConfig"):
        workbench.lunch  # noqa: B018


@pytest.mark.usefixtures("real_processes")
def test_replay_can_be_called_before_and_after_its_modules_are_imported() -> None:
    code = (
        "import workbench as wb; a = wb.replay; import workbench.replay.exact; b = wb.replay; "
        "import inspect; assert callable(a) and callable(b); "
        "from workbench.tape import TapeError\n"
        "for call in (a, b):\n"
        "    try: call('no/such/run')\n"
        "    except TapeError as error: print('refused', error)\n"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=120, check=True)
    assert done.stdout.count("refused") == 2


def test_help_of_a_package_is_that_of_its_function() -> None:
    function = workbench._load("replay")
    package = importlib.import_module("workbench.replay")
    assert inspect.signature(package) == inspect.signature(function)
    text = pydoc.plain(pydoc.render_doc(package))
    assert function.__doc__.splitlines()[0] in text and "upto: " in text


def test_every_analysis_is_a_method_with_its_docstring() -> None:
    from workbench import analysis
    from workbench.analysis.accessor import TapeAnalyses

    for name in set(analysis.__all__) - {"ACCESSORS"}:
        assert vars(TapeAnalyses)[name].__doc__ == getattr(analysis, name).__doc__


def test_an_editor_completes_the_methods_of_a_tape() -> None:
    import jedi

    code = "import workbench as wb\nwb.open_tape('run').wb.stalen"
    script = jedi.Script(code, environment=jedi.InterpreterEnvironment())
    assert {"staleness", "staleness_over_time"} <= {completion.name for completion in script.complete()}
