"""An estimate of what one syncer machine serves: ``python -m tests.benchmarks capacity`` (Linux).

It measures the CPU time of each stage on this machine, and scales it to an assumed one. In a period of H steps every
learner sends the whole model as bf16 and gets it back as float32. Each stage must keep up with the steps, and a round,
which passes the stages one after the other, must leave room for the grace window. The tightest limit sets the step.
"""

import json
import subprocess
import sys
from typing import NamedTuple

from tests.benchmarks import bench_cipher
from tests.benchmarks.merge_rounds import LEARNERS, RoundCost
from tests.benchmarks.rows import Row
from workbench.utils.environ import child_environment

CORES = 32
LINK_BYTES_PER_S = 100e9 / 8
DISK_BYTES_PER_S = 2e9
PERIOD_STEPS = 24
UP_BYTES = 2
"""Bytes per parameter from a learner."""
DOWN_BYTES = 4
"""Bytes per parameter to a learner."""
DISK_BYTES = 8
"""Bytes per parameter to the disk: Theta and momentum."""
MODELS = {"150M": 150e6, "1B": 1e9, "5B": 5e9}
LEARNER_COUNTS = (4, 8, 32)
ROUND_STEPS = 0.75
"""Longest round that leaves an adaptive grace window of a whole step, at the defaults: overlap - 1 / gamma [steps]."""


class Costs(NamedTuple):
    """CPU time for a parameter of one learner in a period [ns]; ``merge`` is a share of that of four learners."""

    cipher: float
    main: float
    check: float
    merge: float


def measure() -> Costs:
    spent = bench_cipher.measure(LEARNERS)
    directions = ((UP_BYTES, spent.received), (DOWN_BYTES, spent.sent))
    cipher_s = sum(nbytes * sum(bench_cipher.of_ciphers(seconds)) for nbytes, seconds in directions)
    main_s = sum(nbytes * seconds[bench_cipher.MAIN] for nbytes, seconds in directions)
    # A process of its own gets the settings of malloc that a syncer has.
    command = [sys.executable, "-m", "tests.benchmarks.merge_rounds"]
    cost = RoundCost(*json.loads(subprocess.check_output(command, env=child_environment())))
    return Costs(cipher_s * 1e9, main_s * 1e9, cost.check_s * 1e9, cost.merge_s * 1e9)


def round_ns(costs: Costs, learners: int) -> float:
    """Return the time from a round's PULLs to its UPDATEs, for a parameter of its fragment [ns].

    Learners are deciphered and checked side by side, but the main thread takes their bytes one after the other.
    """
    upward_share = UP_BYTES / (UP_BYTES + DOWN_BYTES)
    return upward_share * (costs.cipher + learners * costs.main) + costs.check + learners * costs.merge


def stages_ns(costs: Costs, learners: int) -> dict[str, float]:
    """Return the least time of a period that each limit allows, for a parameter of the model [ns].

    The merge is taken to grow in proportion to the learners, on one thread. That is too much: outer step and digests do
    not grow, and threads share the work as far as the memory allows.
    """
    return {
        "a round's latency": round_ns(costs, learners) / ROUND_STEPS,
        "a learner's cipher thread": costs.cipher,
        "main thread": learners * costs.main,
        "merge thread": learners * costs.merge,
        "all cores": learners * sum(costs) / CORES,
        "link": learners * DOWN_BYTES / LINK_BYTES_PER_S * 1e9,
        "disk": DISK_BYTES / DISK_BYTES_PER_S * 1e9,
    }


def run() -> list[Row]:
    """Return the measured costs, the stages for each number of learners, and the shortest step of each model."""
    costs = measure()
    rows = [Row(f"measured: {name}", ns, "ns/param", None, True) for name, ns in costs._asdict().items()]
    for learners in LEARNER_COUNTS:
        stages = stages_ns(costs, learners)
        rows += [Row(f"{learners} learners: {stage}", ns, "ns/param", None, True) for stage, ns in stages.items()]
        for model, parameters in MODELS.items():
            step_s = max(stages.values()) * parameters / 1e9 / PERIOD_STEPS
            rows.append(Row(f"  {model}: shortest step, estimated", step_s, "s", None, True))
    return rows
