"""The notebooks: they run to their end, answer what they ask, and leave nothing behind.

They share a kernel, which forgets all names between them: imports and compiled steps cost most of a small run.
"""

import ast
import json
import re
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import nbformat
import pytest
from nbclient import NotebookClient

from tests.engine.real_runs import TINY
from tests.notebooks.ideas import IDEAS
from tests.notebooks.outputs import ANSWERS, QUICKSTART, text_of
from tests.one_worker import ONE_WORKER

NOTEBOOKS = sorted((Path(__file__).parents[2] / "notebooks").glob("*.ipynb"))
LIMIT_S = 90.0
"""Time limit of a notebook on two free cores [s]; the guard against hangs is ten times that."""
STUDIES = ("02_grace_window", "03_merge_rules", "04_stale_work", "05_custom_parts", "10_paper_studies")
"""Notebooks whose answers take many runs. They are executed with `FEWER_RUNS`."""
FEWER_RUNS = {
    "seeds=3": "seeds=2",
    "seeds=5": "seeds=2",
    "seeds=8": "seeds=2",
    "rounds=30": "rounds=12",
    "rounds=64": "rounds=12",
    "[0.015, 0.03, 0.06]": "[0.015, 0.03]",
    "20_000": "2_000",
    "total_steps=240": "total_steps=12",
    ".set(far)": ".set(far, rounds=24)",
}
IMAGES_AND_TEXT = "12_images_and_text"
SMALLER_READER = {
    "learners=4": '{"model.custom.depth": 0}, learners=2',
    "100_000": "6_000",
    "rounds=90": "rounds=2",
    "down_s=2": "down_s=0",
    "seeds=8": "seeds=2",
}
"""Replacements with which that notebook is executed. Every process would compile the layers, so they are left out."""
TINY_LAB = f"""
from workbench.config.presets import PRESETS
PRESETS["lab-4"] |= {TINY | {"eval_batch": 8}}
"""
"""A cell that gives the preset ``lab-4`` the tests' model. The quickstart, in its own kernel, trains the real one."""
IDEA_SETUP = """
import jax, numpy as np, optax
import workbench as wb
from tests.engine.real_runs import tiny
faults = [dict(kind="kill", learner=1, at_s=2, down_s=1), dict(kind="delay", learner=2, at_s=1, for_s=3, delay_s=0.3)]
base = tiny(4, rounds=30, fragments=2, sync_interval=4, eval_every=10, checkpoint_every=8)
arms = {}
"""
IDEA_TRIAL = """
arms[name] = settings
run = wb.resume(wb.train_virtual(base.set(settings), f"{out}/{name}", faults), checkpoint=1)
assert wb.replay(run).verify().bit_exact, name
logged = run.tape.wb.logged()
merges = run.tape["merges"].to_dataset()
"""
IDEA_SWEEP = """
results = wb.sweep(arms=arms, seeds=1, config=base, chaos="mtbf=8s,kinds=kill", out=f"{out}/sweep")
assert np.isfinite(results["val_loss"]).sum() == 7
"""


@pytest.fixture(scope="module", params=NOTEBOOKS, ids=lambda path: path.stem)
def notebook(request: pytest.FixtureRequest) -> Path:
    path: Path = request.param
    return path


@pytest.fixture(scope="module")
def kernel(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[NotebookClient, Path]]:
    """A kernel, and the empty folder that it works in."""
    folder = tmp_path_factory.mktemp("notebooks")
    client = NotebookClient(nbformat.v4.new_notebook(), timeout=int(10 * LIMIT_S), kernel_name="python3")
    with client.setup_kernel(cwd=str(folder)):
        client.nb.cells.append(nbformat.v4.new_code_cell(ONE_WORKER + TINY_LAB))
        client.execute_cell(client.nb.cells[0], 0)
        yield client, folder


def test_there_is_an_answer_to_look_for_in_each() -> None:
    assert [path.stem for path in NOTEBOOKS] == sorted(ANSWERS)


def test_notebook_is_stored_as_a_short_paper(notebook: Path) -> None:
    text = notebook.read_text(encoding="utf-8")
    stored = nbformat.reads(text, as_version=4)
    outputs = [json.dumps(output) for cell in stored.cells for output in cell.get("outputs", ())]
    others = "".join(output for output in outputs if "wb-timeline" not in output)
    assert notebook.stat().st_size < 1_000_000
    assert len(others) < 250_000 and "<script" not in others
    assert re.findall(r"/(?:tmp|home|root|usr|var|Users)/|site-packages", text_of(stored)) == []
    assert stored.cells[0].source.startswith("# ")
    assert stored.cells[0].source.splitlines()[0].endswith("?")
    assert '"image/png"' in text and "## Conclusion" in text
    assert [words for words in ANSWERS[notebook.stem] if words not in text_of(stored)] == []


def test_notebook_uses_only_the_public_api(notebook: Path) -> None:
    code = [cell.source for cell in nbformat.read(notebook, as_version=4).cells if cell.cell_type == "code"]
    tree = ast.parse("\n".join(code))
    imported = {alias.name for node in ast.walk(tree) if isinstance(node, ast.Import) for alias in node.names}
    imported |= {str(node.module) for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)}
    assert imported <= {
        "workbench",
        "numpy",
        "holoviews",
        "pandas",
        "jax",
        "jax.numpy",
        "flax",
        "optax",
        "importlib.util",
        "pydoc_data.topics",
        "tokenizers",
        *sys.stdlib_module_names,
    }
    private = [node.attr for node in ast.walk(tree) if isinstance(node, ast.Attribute) and node.attr.startswith("_")]
    assert private == []


@pytest.mark.timeout(12 * LIMIT_S)
@pytest.mark.parametrize("name", [name for name in ANSWERS if name not in (QUICKSTART, IMAGES_AND_TEXT, *STUDIES)])
def test_notebook_runs_to_its_end_and_answers_its_question(name: str, kernel: tuple[NotebookClient, Path]) -> None:
    output = execute(name, kernel, {"pairs=5": "pairs=2"})
    answers = [words.removesuffix(" cost") for words in ANSWERS[name]]  # two pairs need not resolve an effect
    assert [words for words in answers if words not in output] == []


@pytest.mark.parametrize("name", STUDIES)
def test_a_study_with_fewer_runs_reaches_its_verdict(name, kernel):
    output = execute(name, kernel, FEWER_RUNS)
    assert len(re.findall("result validation loss .*? difference to ", output)) == 1


def test_a_model_of_images_and_text_survives_a_kill_replays_and_is_compared_on_equal_tokens(kernel):
    output = execute(IMAGES_AND_TEXT, kernel, SMALLER_READER)
    assert [words for words in ANSWERS[IMAGES_AND_TEXT] if words not in output] == []
    assert "Unfair" not in output


@pytest.mark.timeout(12 * LIMIT_S)
def test_ideas_of_ten_lines_survive_a_kill_and_a_resume_and_replay_and_enter_a_sweep(kernel, tmp_path):
    client, _ = kernel
    sources = ["%reset -f", f"out = {str(tmp_path)!r}", IDEA_SETUP]
    for name, (cell, check) in IDEAS.items():
        assert len(cell.strip().splitlines()) <= 10
        sources += [f"name = {name!r}", cell, IDEA_TRIAL, f"assert {check}"]
    sources.append(IDEA_SWEEP)
    client.nb = nbformat.v4.new_notebook(cells=list(map(nbformat.v4.new_code_cell, sources)))
    for index, code_cell in enumerate(client.nb.cells):
        client.execute_cell(code_cell, index)


@pytest.mark.parametrize("use_jedi", [True, False])
def test_a_kernel_completes_the_settings_that_a_call_takes(kernel, use_jedi):
    client, _ = kernel
    setup = f"""%config Completer.use_jedi = {use_jedi}
import workbench as wb
config = wb.preset("lab-4")
run = object.__new__(wb.Run)"""
    client.nb = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(setup)])
    client.execute_cell(client.nb.cells[0], 0)

    def offers(call, keyword):
        reply = client.wait_for_reply(client.kc.complete(call + keyword[:3]))
        return f"{keyword}=" in reply["content"]["matches"]

    new_runs = ["config.set(", "wb.launch(config, ", "wb.train_virtual("]
    changes = ["run.set(", "wb.what_if(run, ", "wb.effect(run, "]
    if use_jedi:  # the default, which also reads code that has not run
        new_runs.append('wb.preset("lab-4").set(')
        changes.append("with wb.launch(config) as live:\n    live.set(")
    for keyword in ("grace", "quorum", "merge"):
        assert [call for call in new_runs + changes if not offers(call, keyword)] == []
    assert [call for call in new_runs + changes if offers(call, "model_width")] == new_runs


def execute(name: str, kernel: tuple[NotebookClient, Path], replacements: dict[str, str]) -> str:
    """Run a notebook with replacements in its source; check that it leaves nothing behind, and return its output."""
    notebook = NOTEBOOKS[0].with_stem(name)
    client, folder = kernel
    made = client.nb = nbformat.read(notebook, as_version=4)
    made.cells.insert(0, nbformat.v4.new_code_cell("%reset -f"))
    made.cells.append(nbformat.v4.new_code_cell("if 'folder' in dir(): folder.cleanup()"))  # as at a kernel's end
    client.reset_execution_trackers()
    start = time.perf_counter()
    for index, cell in enumerate(made.cells):
        for old, new in replacements.items():
            cell.source = cell.source.replace(old, new)
        client.execute_cell(cell, index)
    print(f"{notebook.stem}: {time.perf_counter() - start:.0f} s (on two free cores: under {LIMIT_S:.0f} s)")
    output = text_of(made)
    assert list(folder.iterdir()) == []
    return output
