"""Device kind x role x route: real commands on stand-in hosts, whose backends log how each process was set up."""

import json
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests import fake_accelerators
from tests.engine.real_runs import tiny
from tests.training.devices.test_process_setup import ALL, CPU, SELECTOR
from workbench.config import to_toml
from workbench.training.devices.environment import DETERMINISTIC, PREALLOCATE

pytestmark = pytest.mark.usefixtures("real_processes")

OWN_FLAG = "--xla_gpu_autotune_level=2"
LIMIT_S = 240
LEARNERS = [("wb-L0", 0, 0), ("wb-L1", 1, 1)]
CALLER = ("python", ALL, "0,1")
ROUTES = {
    "train": [*LEARNERS, ("wb-evaluator", 0, 0), ("wb-prepare", 0, 0)],
    "virtual": [CALLER],
}
"""Name of a process, and its device among two GPUs and among two TPU chips; no other process may take one."""


class Host:
    def __init__(self, folder, kind):
        self.folder = folder
        self.kind = kind
        fake_accelerators.make_host(folder, kind, 2)
        (folder / "text.txt").write_text("one two three four five six seven " * 900)
        config = tiny(2, rounds=6, eval_every=3, quorum=2, **{"data.source": "path", "data.path": "text.txt"})
        (folder / "run.toml").write_text(to_toml(config))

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
        if not any(name == "wb-evaluator" for name, _ in seen):
            wanted = [entry for entry in wanted if entry[0] != "wb-evaluator"]  # a learner made the last evaluation too
        assert sorted(seen) == sorted(wanted)


@pytest.mark.parametrize(("kind", "route"), [("rocm", "virtual"), ("cuda", "train")])
def test_every_process_of_a_route_gets_its_device(kind, route, tmp_path):
    host = Host(tmp_path, kind)
    host.run(f"train --config run.toml --out run --clock {'real' if route == 'train' else 'virtual'}")
    host.check(ROUTES[route])
    replayed = host.run("replay run", flags="")
    assert (replayed["bit_exact"], replayed["environment"]) == (True, [])
    host.check([CALLER])
