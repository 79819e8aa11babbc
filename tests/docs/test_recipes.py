"""Files for SLURM and Kubernetes: shells and YAML read them, and the workbench knows its commands in them."""

import os
import re
import shlex
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.docs.blocks import ROOT
from tests.docs.test_commands import check

RECIPES = ROOT / "docs" / "recipes"
SEPARATORS = set("();<>|&")
UNTIL_THE_STEP_TRAPS = "until [ -e sleeping ]; do /bin/sleep 0.05; done"
"""The step first sleeps once its trap is set."""


def scripts(path: Path) -> list[str]:
    """Return the shell scripts of a recipe."""
    text = path.read_text(encoding="utf-8")
    if path.suffix != ".yaml":
        return [text]
    jobs = [manifest for manifest in yaml.safe_load_all(text) if manifest["kind"] == "Job"]
    return [container["args"][0] for job in jobs for container in job["spec"]["template"]["spec"]["containers"]]


def commands(script: str) -> list[list[str]]:
    """Return the words of each command of the workbench, with 0 for what the shell puts in."""
    text = re.sub(r"\$\([^)]*\)|\$\w+", "0", script.replace("\\\n", " ").replace('"$@"', ""))
    invocations = []
    for line in text.splitlines():
        lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        words = list(lexer)
        for start in (i for i, word in enumerate(words) if word == "workbench"):
            end = next((i for i in range(start, len(words)) if set(words[i]) <= SEPARATORS), len(words))
            invocations.append(words[start:end])
    return invocations


@pytest.mark.usefixtures("real_processes")
@pytest.mark.parametrize("path", sorted(RECIPES.iterdir()), ids=lambda path: path.name)
def test_a_recipe_can_be_read(path: Path) -> None:
    for script in scripts(path):
        subprocess.run(["bash", "-n"], input=script, text=True, check=True)
        assert commands(script)
        for words in commands(script):
            check(words)


def test_names_in_the_manifests_fit() -> None:
    specs: dict[str, Any] = {
        f"{manifest['kind']} {manifest['metadata']['name']}": manifest["spec"]
        for manifest in yaml.safe_load_all((RECIPES / "kubernetes.yaml").read_text(encoding="utf-8"))
    }
    service = specs["Service syncer"]
    assert service["clusterIP"] == "None" and f"Job {service['selector']['job-name']}" in specs
    assert [port["port"] for port in service["ports"]] == [5555, 5556]
    syncer, learner = (specs[f"Job {name}"]["template"]["spec"] for name in ("syncer", "learner"))
    assert "tcp://syncer:5555" in learner["containers"][0]["args"][0]
    assert "PersistentVolumeClaim " + syncer["volumes"][1]["persistentVolumeClaim"]["claimName"] in specs
    notice_s = re.search(r"notice_s=(\d+)", learner["containers"][0]["args"][0])
    assert notice_s and int(notice_s[1]) < learner["terminationGracePeriodSeconds"]
    assert learner["containers"][0]["resources"]["limits"]["nvidia.com/gpu"] == 1
    endings = [rule for rule in specs["Job syncer"]["podFailurePolicy"]["rules"] if rule["action"] == "FailJob"]
    assert [rule["onExitCodes"]["values"] for rule in endings] == [[1]], "a run that is over is not resumed"
    assert specs["Job learner"]["backoffLimitPerIndex"] > 0 and learner["restartPolicy"] == "Never"


def submit(folder: Path, recipe: str, program: str, *arguments: str) -> list[str]:
    """Run a batch script as task 3 of array 40, with stand-ins for SLURM and the workbench; return the requeues."""
    programs = {
        "srun": 'while [[ $1 = --* ]]; do shift; done; echo $$ > step; exec "$@"',
        "scontrol": 'echo "$2" >> requeued',
        "squeue": "[ -e cancelled ] && echo COMPLETING || echo RUNNING",
        "workbench": program,
    }
    programs["sleep"] = "[ $1 = 1 ] && touch sleeping; exec /bin/sleep 0.05"
    for name, line in programs.items():
        (folder / name).write_text(f"#!/bin/bash\n{line}\n")
        (folder / name).chmod(0o755)
    for name in ("address", "requeued"):
        (folder / name).write_text("")
    job = {"SLURM_JOB_ID": "40", "SLURM_ARRAY_JOB_ID": "40", "SLURM_ARRAY_TASK_ID": "3"}
    environment = job | {"PATH": f"{folder}:{os.defpath}"}
    subprocess.run(["bash", RECIPES / recipe, *arguments], cwd=folder, env=environment, timeout=60)
    return (folder / "requeued").read_text().split()


@pytest.mark.usefixtures("real_processes")
@pytest.mark.parametrize(
    ("program", "requeued"),
    [("exit 138", ["40_3"]), ("exit 3", ["40_3"]), ("exit 0", ["40_3"]), ("exit 2", []), ("touch run-is-over", [])],
)
def test_a_learner_requeues_only_itself(program: str, requeued: list[str], tmp_path: Path) -> None:
    assert submit(tmp_path, "learners.sbatch", program) == requeued


@pytest.mark.usefixtures("real_processes")
@pytest.mark.parametrize(
    ("notice", "requeued"),
    [
        ("kill -USR1 $PPID", ["40"]),
        ("touch cancelled; kill -TERM $PPID", []),
        (f"{UNTIL_THE_STEP_TRAPS}; kill -TERM $(cat step)", ["40"]),
    ],
    ids=["time is up", "cancelled", "preempted"],
)
def test_the_syncer_stops_in_order_at_a_notice(notice: str, requeued: list[str], tmp_path: Path) -> None:
    program = f"if [ $1 = stop ]; then touch stopped; else {notice}; until [ -e stopped ]; do sleep 0.05; done; fi"
    assert submit(tmp_path, "syncer.sbatch", program) == requeued
    assert not (tmp_path / "run-is-over").exists()


@pytest.mark.usefixtures("real_processes")
@pytest.mark.parametrize(
    ("program", "requeued"),
    [("exit 0", []), ("exit 1", []), ("exit 2", []), ("exit 3", ["40"]), ("kill -KILL $$", ["40"])],
)
def test_the_syncer_is_requeued_after_a_crash(program: str, requeued: list[str], tmp_path: Path) -> None:
    assert submit(tmp_path, "syncer.sbatch", program) == requeued
    assert (tmp_path / "run-is-over").exists() == (not requeued)


@pytest.mark.usefixtures("real_processes")
@pytest.mark.parametrize(
    ("notice", "code", "requeued"),
    [
        pytest.param("kill -USR1 $PPID", 130, ["40"], id="time is up"),
        pytest.param("kill -USR1 $PPID", 0, [], id="finished at the notice"),
        pytest.param("kill -USR1 $PPID", 3, [], id="failed at the notice"),
        pytest.param("touch cancelled; kill -TERM $PPID", 130, [], id="cancelled"),
        pytest.param("kill -TERM $(cat step)", 130, ["40"], id="preempted"),
        pytest.param("kill -TERM $$", 137, [], id="killed"),
    ],
)
def test_a_run_on_one_node_is_requeued_only_if_a_notice_stopped_it(notice, code, requeued, tmp_path) -> None:
    program = f"trap 'touch saved; exit {code}' TERM; {UNTIL_THE_STEP_TRAPS}; {notice}; while true; do sleep 0.05; done"
    assert submit(tmp_path, "train.sbatch", program, "run") == requeued
    assert (tmp_path / "saved").exists()


@pytest.mark.usefixtures("real_processes")
@pytest.mark.parametrize(("content", "command"), [("logs", "train --out run --seed 1"), ("tape", "resume run")])
def test_a_run_on_one_node_is_resumed_once_it_has_begun(content: str, command: str, tmp_path: Path) -> None:
    (tmp_path / "run" / content).mkdir(parents=True)
    assert submit(tmp_path, "train.sbatch", 'echo "$@" > command', "run", "--seed", "1") == []
    assert (tmp_path / "command").read_text().strip() == command
