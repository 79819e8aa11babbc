"""Device kind x role x route: real commands on stand-in hosts, whose backends log how each process was set up."""

import json
import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests import fake_accelerators
from tests.engine.real_runs import tiny, until
from tests.training.devices.test_process_setup import ALL, CPU, SELECTOR
from workbench.config import to_toml
from workbench.engine.launch import attach
from workbench.engine.run_files import CONTROL_FILE
from workbench.training.devices.environment import DETERMINISTIC, PREALLOCATE

pytestmark = pytest.mark.usefixtures("real_processes")

OWN_FLAG = "--xla_gpu_autotune_level=2"
LIMIT_S = 240
LEARNERS = [("wb-L0", 0, 0), ("wb-L1", 1, 1)]
CALLER = ("python", ALL, "0,1")
ROUTES = {
    "train": [*LEARNERS, ("wb-evaluator", 0, 0), ("wb-prepare", 0, 0)],
    "resume": [*LEARNERS, ("wb-evaluator", 0, 0), ("wb-prepare", 0, 0)],
    "by hand": [*LEARNERS, ("wb-evaluator", 1, CPU), ("wb-prepare", 1, CPU)],
    "virtual": [CALLER],
    "sweep": [("python", 0, 0), ("python", 1, 1)],
    "what-if": [CALLER],
    "replay workers": [CALLER, ("python", 0, CPU), ("python", 1, CPU)],
}
"""Name of a process, and its device among two GPUs and among two TPU chips; no other process may take one."""


class Host:
    has_remote_learners = False

    def __init__(self, folder, kind):
        self.folder = folder
        self.kind = kind
        fake_accelerators.make_host(folder, kind, 2)
        (folder / "text.txt").write_text("one two three four five six seven " * 900)
        config = tiny(2, rounds=6, eval_every=3, quorum=2, **{"data.source": "path", "data.path": "text.txt"})
        (folder / "run.toml").write_text(to_toml(config))
        (folder / "sweep.toml").write_text(f'seeds = 1\n{to_toml(config)}\n[sweep]\nmerge = ["rda", "mean"]\n')

    def start(self, line, flags=OWN_FLAG):
        words = [sys.executable, "-m", "workbench.cli.main", *line.split(), "--json"]
        environment = fake_accelerators.environment_of(self.folder) | {"XLA_FLAGS": flags}
        return subprocess.Popen(words, cwd=self.folder, env=environment, stdout=subprocess.PIPE)

    def run(self, *lines, flags=OWN_FLAG):
        with ExitStack() as stack:
            processes = [stack.enter_context(self.start(line, flags)) for line in lines]
            for process in processes:
                stack.callback(process.kill)
            outputs = [process.communicate(timeout=LIMIT_S)[0] for process in processes]
        assert [process.returncode for process in processes] == [0] * len(lines)
        return json.loads(outputs[0])

    def train_to_checkpoint(self, line):
        with self.start(line) as process, ExitStack() as stack:
            stack.callback(process.terminate)
            until((self.folder / "run" / CONTROL_FILE).exists, "the supervisor listens")
            run = attach(self.folder / "run")
            stack.callback(run.stop)
            until(lambda: run.status()["phase"] == "running", "rounds begin")
            run.wait(rounds=run.status()["merges"] + 6, timeout_s=LIMIT_S)
            run.checkpoint()

    def check(self, expected):
        selector, spelling = SELECTOR[self.kind]
        seen = []
        for entry in fake_accelerators.backends_of(self.folder):
            name = entry["process"] if entry["process"].startswith("wb-") else "python"
            if entry["platform"] == "cpu":
                continue
            seen.append((name, entry.get(selector, ALL)))
            if self.kind != "tpu":
                assert entry["XLA_FLAGS"] == f"{OWN_FLAG} {DETERMINISTIC}"
                assert name.startswith(("wb-L", "wb-prepare")) or entry[PREALLOCATE] == "false"
        devices = [(name, on_tpu if self.kind == "tpu" else on_gpu) for name, on_gpu, on_tpu in expected]
        wanted = [(name, spelling.format(n) if isinstance(n, int) else n) for name, n in devices if n != CPU]
        if not any(name == "wb-evaluator" for name, _ in seen) and not self.has_remote_learners:
            wanted = [entry for entry in wanted if entry[0] != "wb-evaluator"]  # a learner made the last evaluation too
        assert sorted(seen) == sorted(wanted)


def take(host, route):
    if route == "by hand":
        host.has_remote_learners = True
        with socket.create_server(("127.0.0.1", 0)) as probe:
            address = f"tcp://127.0.0.1:{probe.getsockname()[1]}"
        learners = [f"learner --connect {address} --learner {m} --config run.toml" for m in range(2)]
        host.run(f"syncer --listen {address} --config run.toml --out run", *learners)
    elif route == "resume":
        host.train_to_checkpoint("train --config run.toml --out run --set rounds=1000000")
        fake_accelerators.backends_of(host.folder)
        host.train_to_checkpoint("resume run --checkpoint 1")
    elif route == "sweep":
        host.run("sweep sweep.toml --out sweep")
    else:
        host.run(f"train --config run.toml --out run --clock {'real' if route == 'train' else 'virtual'}")
    if route in ("what-if", "replay workers"):
        fake_accelerators.backends_of(host.folder)
        host.run("what-if run --set merge=mean" if route == "what-if" else "replay run --workers 2", flags="")


@pytest.mark.slow_except("rocm-virtual")
@pytest.mark.parametrize(("kind", "route"), [(kind, route) for kind in SELECTOR for route in ROUTES])
def test_every_process_of_a_route_gets_its_device(kind, route, tmp_path):
    host = Host(tmp_path, kind)
    take(host, route)
    host.check(ROUTES[route])
    if route in ("train", "by hand", "virtual"):
        replayed = host.run("replay run", flags="")
        assert (replayed["bit_exact"], replayed["environment"]) == (True, [])
        host.check([CALLER])


@pytest.mark.slow
def test_a_learner_whose_chip_is_taken_makes_the_run_fail(tmp_path):
    host = Host(tmp_path, "tpu")
    fake_accelerators.hold(tmp_path, "1")
    with host.start("train --config run.toml --out run --set quorum=1 --set start_limit_s=1") as process:
        process.communicate(timeout=LIMIT_S)
    outcome = json.loads((tmp_path / "run" / "outcome.json").read_text())
    assert process.returncode == 1 and "L1" in outcome["line"]
