"""One of a learner's two hosts, without a syncer: ``python -m tests.engine.remote.two_hosts NUMBER ADDRESS FOLDER``.

Host 0 prints as JSON what travelled and what came of it. FOLDER holds checkpoint 1.
"""

import json
import sys
from pathlib import Path

import jax
import numpy as np

from tests.engine.real_runs import GUARD_S, tiny
from workbench.datasets import open_text
from workbench.engine.processes import child
from workbench.engine.remote.handshake import NamedTimeout
from workbench.engine.remote.jax_service import start_jax
from workbench.engine.remote.multihost import FollowerHost, LeaderHost
from workbench.training.checkpoints.checkpoint_files import read_part
from workbench.training.devices.multihost import MultiHostProgram
from workbench.training.learner_arithmetic import LearnerArithmetic
from workbench.training.tensors.initial_weights import initial_weights

LIMIT = NamedTimeout("connect_limit_s", GUARD_S)
CONFIG = tiny(1, **{"inner.mesh": "data=2,model=2", "model.kv_heads": 2, "inner.donate": "always"})


def lead(leader, checkpoints):
    sent = []

    def send(orders):
        arrays = [getattr(orders[1], field, {}) for field in ("parameters", "opt_state")]
        sent.append([sum(array.nbytes for array in jax.tree.leaves(part)) for part in arrays])
        leader.send(orders)

    def sent_bytes():
        """Return the bytes of params and of opt_state since the last call."""
        totals = np.sum(sent, axis=0).tolist()
        sent.clear()
        return totals

    program = MultiHostProgram(CONFIG, open_text(CONFIG.data), 2, send)
    program.warm_up()
    report = {"warm_up": sent_bytes()}
    learner = LearnerArithmetic(CONFIG, 0, program, program.fragmentation)
    weights = initial_weights(CONFIG)
    learner.state.load(weights)
    for fragment, flat in enumerate(weights):
        learner.folds.fold(fragment, flat, 0, "overwrite", 0.0, None)
    learner.step(1, 1)
    report["start"] = sent_bytes()
    held = learner.state.hold()
    learner.step(2, 2)
    first, second = (state.arrays(program.fragmentation) for state in (held, learner.state.hold()))
    report["steps"] = sent_bytes()
    report["read"] = read_part(checkpoints, 1, "L0")["parameters/0"].tolist()
    learner.state.adopt_peer(first, list(range(len(weights))))
    learner.step(2, 2)
    report["adoption"] = sent_bytes()
    again = learner.state.hold().arrays(program.fragmentation)
    report["same_bits"] = [np.array_equal(state.to_bytes(), again.to_bytes()) for state in (first, second)]
    report["params"] = sum(flat.nbytes for flat in weights)
    report["matrices"] = sum(leaf.nbytes for leaf in first.opt_state if leaf.ndim > 1)
    report["vectors"] = sum(leaf.nbytes for leaf in first.opt_state if leaf.ndim <= 1)
    return report


def main():
    number = int(sys.argv[1])
    address = sys.argv[2]
    if number:
        follower = FollowerHost(0, 1, 2, address, None)
        follower.agree({"--learner": "0"}, LIMIT)
        start_jax(1, 2, address, CONFIG.inner.mesh, LIMIT)
        code, line = follower.run(CONFIG)
        print(line, file=sys.stderr)
        return code
    leader = LeaderHost(2, address, None, {"--learner": "0"})
    leader.gather(LIMIT)
    start_jax(0, 2, address, CONFIG.inner.mesh, LIMIT)
    print(json.dumps(lead(leader, Path(sys.argv[3]))), flush=True)
    leader.close(0, "done")
    return 0


if __name__ == "__main__":
    child.run_and_leave(main)
