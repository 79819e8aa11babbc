"""Every command and every code block of the README and the manual is checked, and runs as it stands there.

`make test` checks the words of all commands; `make test-rest` runs them.
Models and runs are made small, nothing else is changed; runs that nothing acts on train in virtual time.  All pages
share one folder with a few runs; a page that is tested alone makes those that it needs.  `PARSED` names the commands
whose words are only checked, with the reason.
"""

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import workbench as wb
from tests.docs.blocks import MADE, PAGES, PROGRAMS, ROOT, blocks, commands, inline_commands
from tests.docs.short_presets import ENDLESS, SMALL, shorten
from tests.engine.real_runs import until
from workbench.cli.main import build_parser, main
from workbench.config.presets import PRESETS
from workbench.effects.idle_workers import close_idle_workers
from workbench.tape import TapeError
from workbench.utils.files import write_toml

PARSED = {
    "workbench serve": "serves until Ctrl-C; tests/dashboard drives the pages",
    "workbench syncer": "waits for other machines; tests/cli/test_multihost.py runs it",
    "workbench learner": "looks for another machine; tests/cli/test_multihost.py runs it",
    "workbench shard": "looks for another machine; tests/engine/shard runs it",
    "workbench train --on ray": "needs a cluster; tests/engine/remote/test_on_ray.py makes one",
    "sbatch": "needs a cluster; tests/docs/test_recipes.py reads the files",
    "srun": "needs a cluster",
    "kubectl": "needs a cluster; tests/docs/test_recipes.py reads the files",
    "workbench sweep": "trains many runs; tests/sweeps runs one",
    "workbench train --tokenizer hf:": "needs the hub; tests/test_pretraining_job.py runs such a job",
    "workbench evaluate hf:": "downloads a model and datasets; tests/inference/test_score_worth.py has local ones",
    "workbench evaluate runs/llama --tasks": "downloads datasets; tests/inference/test_task_scores.py has local tasks",
    "workbench train --model hf:": "loads 350 MB; tests/models/test_gpt2.py does so",
    "workbench train --model vit --data": "needs pictures; tests/datasets/test_images.py makes some",
    "workbench train --data 'c4": "needs C4; tests/datasets/test_runs.py trains on files like its own",
    "workbench train --set learners=4 -- python": "needs the reader's script; tests/loop_client/test_runs.py runs ours",
    "workbench doctor --selftest": "takes a minute; tests/cli/test_selftest.py runs it",
    "workbench doctor --target": "needs the presets at their real size; tests/cli/test_doctor_target.py runs it",
    "workbench bench": "measures for half a minute; tests/cli/test_bench.py runs it",
    "workbench control runs/real release": "needs a quarantined learner; tests/virtual has some",
    "panel serve": "serves until Ctrl-C",
    "python -m tests.benchmarks": "takes minutes",
    "python -m tests.replay.what_if.oracle": "takes minutes; tests/replay/what_if/test_model_of_time.py runs a part",
    "python -m tests.effects.false_positives": "takes half an hour; tests/effects/test_draws.py trains its sources",
    "pip install": "is for a shell",
    "make": "its targets do what other tests do",
    ". .venv/bin/activate": "is for a shell",
}
LIVE = ("runs/live", "runs/real")
"""Runs that the reader has going in another terminal."""
ORDER = ("README", "tutorial", "runs", "faults", "python")
"""Pages that act on the runs of `LIVE`: they come first, and then these runs end."""
MERGES = 48
SHORTER = {"tokens=3e5": "tokens=1e4", "seconds=60": "seconds=2", "rounds=60": "rounds=36", "rounds=120": "rounds=48"}
"""Lengths in commands, and those with which they run here."""
FEWER_RUNS = {
    "--pairs 5": "--pairs 2",
    "pairs=3": "pairs=2",
    "pairs=8": "pairs=2",
    "seeds=3": "seeds=2",
    "seeds=5": "seeds=2",
    "seeds=8": "seeds=2",
    "16], days=30": "16], days=3",
    "--learners 1,2,4,8,16": "--learners 1,2,4,8,16 --days 3",
    '"total_steps": 192, "seeds": 8': '"total_steps": 16, "seeds": 2',
    # Tuning costs five runs for each arm, so only two are tuned, and the third one is trained in the trend.
    "arms=arms, tune=True": 'arms={name: arms[name] for name in ("mean", "fade")}, tune=["outer_learning_rate"]',
    'pair = {name: arms[name] for name in ("mean",': 'pair = {name: arms[name] for name in ("FedAsync",',
    'tune=True, out="runs/fade-trend", **design': 'out="runs/fade-trend", **design | {"seeds": 1}',
}
"""Repetitions in commands and in Python, and those with which they run here."""
READERS_SCRIPT = {
    "x_train": np.eye(64, dtype=np.float32),
    "y_train": np.arange(64) % 10,
    "x_test": np.eye(8, 64, dtype=np.float32),
    "y_test": np.arange(8),
}
"""Names that the README takes from the reader's script."""
STARTED = 10


def with_fewer_runs(text: str) -> str:
    for written, fewer in FEWER_RUNS.items():
        text = text.replace(written, fewer)
    return text


def does_something(page: Path) -> bool:
    """Return whether a page has Python, or a command that is not one of `PARSED`."""
    lines = [line for block in blocks(page) if block.kind == "shell" for line in commands(block)]
    return any(block.kind == "python" for block in blocks(page)) or not all(
        line.startswith(tuple(PARSED)) for line in lines
    )


TESTED = sorted(
    (page for page in PAGES if page.stem not in MADE and does_something(page)),
    key=lambda page: ORDER.index(page.stem) if page.stem in ORDER else len(ORDER),
)


class Workspace:
    """A folder in which the pages' commands run; each distinct command runs once."""

    def __init__(self, folder: Path, text: str) -> None:
        self.folder = folder
        self.text = text
        self.done: set[str] = set()
        self.live: dict[str, subprocess.Popen[bytes]] = {}
        lines = [line for page in TESTED for block in blocks(page) if block.kind == "shell" for line in commands(block)]
        self.makers = {
            words[words.index("--out") + 1]: line for line in lines if "--out" in (words := shlex.split(line))
        }

    def run(self, line: str) -> None:
        """Run a command, or check its words if it is one of `PARSED`."""
        if line in self.done:
            return
        self.done.add(line)
        words = shlex.split(with_fewer_runs(line))
        if any(line.startswith(start) for start in PARSED):
            check(words)
            return
        assert words[0] == "workbench", f"{line}: run it here, or say in PARSED why not"
        out = words[words.index("--out") + 1] if "--out" in words else ""
        if out in LIVE and words[1] == "train":
            return  # it starts when another command needs it
        self.need(line, but=out)
        words = [SHORTER.get(word, word) for word in words]
        if words[1] == "train" and not {"--clock", "--keys"} & {*words}:
            words += ["--clock", "virtual"]  # the runs of LIVE are of real processes
        if words[1] == "train" and not {"--preset", "--baseline", "--keys"} & {*words}:
            words += ["--config", "small.toml"]
        began = time.perf_counter()
        if words[1] == "resume":
            self.start(words[2], words[1:])
        else:
            assert main(words[1:]) == 0, line
        print(f"{time.perf_counter() - began:6.1f} s  {line}")

    def need(self, text: str, but: str = "") -> None:
        """Make the runs that a text names and that are not there."""
        for run in dict.fromkeys(re.findall(r"runs/[\w-]+", text)):
            if run == but or run not in self.makers or Path(run).exists():
                continue
            if run in LIVE:
                self.start(run, shlex.split(self.makers[run])[1:])
            else:
                self.run(self.makers[run])

    def start(self, run: str, words: list[str]) -> None:
        """Let a run train beside the test, and wait until commands can act on it."""
        if run in self.live:
            self.live.pop(run).wait(120)  # it was stopped, and is resumed now
        command = [sys.executable, "-m", "tests.docs.short_presets", self.text, str(ENDLESS), *words]
        # It goes on while other commands run, and each of its steps is replayed.
        self.live[run] = subprocess.Popen(command, stdout=subprocess.DEVNULL, env=os.environ | {"STEP_S": "0.25"})
        until(lambda: _is_under_way(run), f"{run} is under way")

    def close(self) -> None:
        """End what still trains."""
        for process in self.live.values():
            if process.poll() is None:
                process.send_signal(signal.SIGINT)
        for process in self.live.values():
            process.wait(120)
        self.live.clear()


def _is_under_way(run: str) -> bool:
    """Return whether a run has merges, a tape, and a process for each learner; these come in any order."""
    try:
        with wb.attach(run) as attached:
            status = attached.status()
        if status["merges"] < STARTED or not all(learner["pid"] for learner in status["learners"]):
            return False
        return bool(wb.open_tape(run)["merges"].sizes["merge"])
    except wb.ConfigError, TapeError:
        return False


def check(words: list[str]) -> None:
    """Check the words of a command that is not run."""
    if words[0] == "workbench":
        build_parser(words[1]).parse_args(words[2:])
    elif words[0] == "make":
        assert re.search(rf"^{words[1]}:", (ROOT / "Makefile").read_text(encoding="utf-8"), re.MULTILINE), words
    elif words[0] == "python":
        module = ROOT / words[2].replace(".", "/")
        assert module.is_dir() or module.with_suffix(".py").is_file(), words
    else:
        assert all((ROOT / word).exists() for word in words if word.endswith(".py")), words


@pytest.fixture(scope="module")
def workspace(tmp_path_factory: pytest.TempPathFactory, real_processes: None) -> Iterator[Workspace]:
    """A folder with the repository's data, small texts and logs; it is the current one."""
    folder = tmp_path_factory.mktemp("reader")
    (folder / "data").symlink_to(ROOT / "data")
    (folder / "my-texts").mkdir()
    text = "".join(f"{n} and {n + 1} make {2 * n + 1}.\n" for n in range(2000))
    (folder / "my-texts" / "sums.txt").write_text(text, encoding="utf-8")
    _write_logs(folder)
    (folder / "small.toml").write_text(write_toml(SMALL), encoding="utf-8")
    rule = next(block.text for block in blocks(ROOT / "docs" / "extend" / "extending.md") if block.kind == "python")
    (folder / "rules.py").write_text(rule, encoding="utf-8")
    (scenario,) = (block.text for block in blocks(ROOT / "README.md") if block.kind == "toml")
    (folder / "kill.toml").write_text(scenario, encoding="utf-8")
    kept = {name: dict(values) for name, values in PRESETS.items()}
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        shorten(str(folder / "my-texts"), MERGES)
        space = Workspace(folder, str(folder / "my-texts"))
        yield space
        space.close()
        close_idle_workers()
        PRESETS.update(kept)


def _write_logs(folder: Path) -> None:
    """Write the map of docs/analyse/importing.md, two replicas' logs that fit it, and a cluster's failures."""
    (map_,) = (block.text for block in blocks(ROOT / "docs" / "analyse" / "importing.md") if block.kind == "toml")
    (folder / "map.toml").write_text(map_, encoding="utf-8")
    assert tomllib.loads(map_)["replica"] == "rank"
    for rank, name in enumerate(("a", "b")):
        lines: list[dict[str, Any]] = []
        for step in range(1, 9):
            lines.append(
                {"ts": step + rank / 10, "rank": rank, "event": "step", "metrics": {"step": step}, "tokens": 64}
            )
            if step % 4 == 0:
                sync = {"outer_step": step // 4, "quorum": [0, 1], "ok": True}
                lines.append({"ts": step + 0.5 + rank / 10, "rank": rank, "event": "sync", **sync})
        (folder / f"{name}.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines), encoding="utf-8")
    failures = [
        f"n{k % 9},2026-05-{k % 28 + 1:02d} 0{k % 8}:00,2026-05-{k % 28 + 1:02d} {k % 13 + 9}:30" for k in range(60)
    ]
    (folder / "failures.csv").write_text("\n".join(["node,start,end", *failures]), encoding="utf-8")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_every_command_and_code_block_is_understood(page: Path) -> None:
    for block in blocks(page):
        if block.kind == "shell":
            for line in commands(block):
                check(shlex.split(line))
        elif block.kind == "toml":
            tomllib.loads(block.text)
        elif block.kind != "nginx":  # tests/dashboard/nginx.py runs that one
            assert block.kind in ("text", "python", "py"), f"{page.name}: a block of {block.kind!r} is not tested"


@pytest.mark.timeout(900)
@pytest.mark.parametrize("page", TESTED, ids=lambda page: page.stem)
@pytest.mark.usefixtures("one_worker")
def test_every_command_and_code_block_runs(page: Path, workspace: Workspace) -> None:
    if page.stem not in ORDER:
        workspace.close()
    names: dict[str, Any] = dict(READERS_SCRIPT) if page.stem == "README" else {}
    for number, block in enumerate(blocks(page)):
        if block.kind == "shell":
            for line in commands(block):
                workspace.run(line)
        elif block.kind == "python":
            workspace.need(block.text)
            began = time.perf_counter()
            source = with_fewer_runs(block.text)
            file = workspace.folder / f"{page.stem}_{number}.py"  # a run stores the source of a custom part
            file.write_text(source, encoding="utf-8")
            exec(compile(source, str(file), "exec"), names)
            print(f"{time.perf_counter() - began:6.1f} s  python: {block.text.strip().splitlines()[-1]}")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_commands_in_running_text_have_verbs_and_flags_that_exist(page: Path) -> None:
    for line in inline_commands(page):
        words = shlex.split(line.partition(" -- ")[0])  # the rest is a script's command
        known = {flag for action in build_parser(words[1])._actions for flag in action.option_strings}
        assert {word for word in words if word.startswith("--")} <= known, line
        assert words[0] in PROGRAMS
