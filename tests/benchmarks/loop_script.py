"""One training loop on the GPT of ``apps/loops/train_torch.py``, under the workbench or its peers; it needs PyTorch.

``workbench`` joins a run. ``torchft`` starts a lighthouse and two replicas under torchft's DiLoCo.
``diloco`` is that method written out, and ``bare`` one learner without any. All draw the batches of a run with seed 0.
`bench_loop` reads the log, and ``tests/loop_client/test_runs.py`` the weights.
"""

import argparse
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import numpy as np
import torch

ROOT = Path(__file__).parents[2]
sys.path += [str(ROOT / "apps/loops"), str(ROOT / "workbench/examples/client")]

from train_torch import CONTEXT, GPT, read_rows  # noqa: E402

import workbench_loop as wl  # noqa: E402
from workbench_loop.sampling import sub_seed  # noqa: E402

BATCH = 4
LEARNERS = 2
TURN_POLL_S = 0.005
LIMIT = timedelta(seconds=120)

parser = argparse.ArgumentParser()
parser.add_argument("mode", choices=["workbench", "torchft", "diloco", "bare"])
parser.add_argument("--width", type=int, default=32)
parser.add_argument("--layers", type=int, default=2)
parser.add_argument("--period", type=int, default=5)
parser.add_argument("--steps", type=int, default=30)
parser.add_argument("--same-data", action="store_true", help="all learners read the batches of the first")
parser.add_argument("--straggler", action="store_true", help="learner 1 runs at half speed")
parser.add_argument("--save", help="file for the final weights")
parser.add_argument("--log", help="folder in which each learner's file gets a line for each step")
parser.add_argument("--turns", help="file with a byte for each period whose middle the learners may pass")
parser.add_argument("--replica", nargs=2, metavar=("NUMBER", "LIGHTHOUSE"))
args = parser.parse_args()
torch.set_num_threads(1)
train, _ = read_rows(argparse.__file__)
step_times_s = []


def build():
    torch.manual_seed(1337)
    model = GPT(args.width, args.layers)
    return model, torch.optim.AdamW(model.parameters(), lr=3e-3, betas=(0.9, 0.95))


def outer_optimizer(model):
    return torch.optim.SGD(model.parameters(), lr=0.7, momentum=0.9, nesterov=True)


def train_step(model, optimizer, step, learner=0):
    began = time.monotonic()
    optimizer.param_groups[0]["lr"] = 3e-3 / (1 + step / 100)
    loss = model(train[torch.randint(len(train), (BATCH,))])
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    if args.straggler and learner == 1:
        step_times_s.append(time.monotonic() - began)
        time.sleep(np.median(step_times_s[-args.period :]))  # one step of a period holds torchft's merge
    return loss


def seed_as_a_run(learner, step):
    torch.manual_seed(sub_seed(0, "script", 0 if args.same_data else learner, step + 1) % 2**32)


def await_turn(step):
    """Return the time at which a step may begin. The pause is far from a merge, whose whole cost is then in a turn."""
    period, step_in_period = divmod(step, args.period)
    while args.turns and step_in_period == args.period // 2 and os.path.getsize(args.turns) <= period:
        time.sleep(TURN_POLL_S)
    return time.time()


def log(learner, began_s, step_cpu_s=0.0, client_cpu_s=0.0):
    if args.log:
        with open(Path(args.log, f"steps-{learner}"), "a") as file:
            print(began_s, time.time(), BATCH * CONTEXT, step_cpu_s, client_cpu_s, file=file)


def save(model):
    if args.save:
        np.savez(args.save, **{name: values.numpy() for name, values in model.state_dict().items()})


def under_workbench():
    model, optimizer = build()
    learner = wl.join(model, optimizer)
    for step in learner.steps(args.steps):
        began_s = await_turn(step)
        began = time.process_time()
        loss = train_step(model, optimizer, step, learner.index)
        stepped = time.process_time()
        learner.step(loss, tokens=BATCH * CONTEXT)
        log(learner.index, began_s, stepped - began, time.process_time() - stepped)
    save(model)


def bare():
    model, optimizer = build()
    for step in range(args.steps):
        seed_as_a_run(0, step)
        train_step(model, optimizer, step)
    save(model)


def written_out_diloco():
    shared, _ = build()
    outer = outer_optimizer(shared)
    learners = [build() for _ in range(LEARNERS)]
    for first in range(0, args.steps, args.period):
        for learner, (model, optimizer) in enumerate(learners):
            model.load_state_dict(shared.state_dict())
            for step in range(first, first + args.period):
                seed_as_a_run(learner, step)
                train_step(model, optimizer, step)
        for theta, *copies in zip(shared.parameters(), *(model.parameters() for model, _ in learners), strict=True):
            theta.grad = torch.stack([theta.data - copy.data for copy in copies]).mean(0)
        outer.step()
    save(shared)


def torchft_group():
    from torchft._torchft import LighthouseServer

    lighthouse = LighthouseServer(bind="127.0.0.1:0", min_replicas=LEARNERS, join_timeout_ms=60_000)
    address = f"http://127.0.0.1:{lighthouse.address().rpartition(':')[2]}"

    def run_replica(number):
        return abs(subprocess.run([sys.executable, *sys.argv, "--replica", str(number), address]).returncode)

    with ThreadPoolExecutor(LEARNERS) as pool:
        os._exit(max(pool.map(run_replica, range(LEARNERS))))


def torchft_replica(number, lighthouse):
    from torchft import Manager, ProcessGroupGloo
    from torchft.checkpointing.pg_transport import PGTransport
    from torchft.local_sgd import DiLoCo

    store = torch.distributed.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
    model, optimizer = build()
    group = ProcessGroupGloo(timeout=LIMIT)

    def load_state_dict(state):
        model.load_state_dict(state["model"])
        optimizer.load_state_dict(state["optimizer"])

    manager = Manager(
        pg=group,
        min_replica_size=LEARNERS,
        use_async_quorum=False,
        init_sync=False,  # the replicas begin with equal weights
        load_state_dict=load_state_dict,
        state_dict=lambda: {"model": model.state_dict(), "optimizer": optimizer.state_dict()},
        checkpoint_transport=PGTransport(group, LIMIT, torch.device("cpu")),
        replica_id=f"learner-{number}",
        hostname="127.0.0.1",
        store_addr="127.0.0.1",
        store_port=store.port,
        rank=0,
        world_size=1,
        lighthouse_addr=lighthouse,
        timeout=LIMIT,
        quorum_timeout=LIMIT,
        connect_timeout=LIMIT,
    )
    with DiLoCo(manager, [model], optimizer, outer_optimizer(model), args.period, torch.device("cpu"), False):
        for step in range(args.steps):
            began_s = await_turn(step)
            seed_as_a_run(number, step)
            train_step(model, optimizer, step, number)
            log(number, began_s)
    if number == 0:
        save(model)
    os._exit(0)  # its servers' threads would wait for the other replica


if args.replica:
    torchft_replica(int(args.replica[0]), args.replica[1])
else:
    {"workbench": under_workbench, "torchft": torchft_group, "diloco": written_out_diloco, "bare": bare}[args.mode]()
