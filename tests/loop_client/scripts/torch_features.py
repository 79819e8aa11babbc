"""A PyTorch script with tied weights, batch statistics, dropout, a frozen tensor and a scheduler; flags add more."""

import argparse
import logging
import os
import tempfile
import time

import torch
import torch.distributed as dist
from torch import nn

import workbench_loop as wl

parser = argparse.ArgumentParser()
parser.add_argument("--wrap", choices=["ddp", "zero", "fsdp2", "stages"])
parser.add_argument("--compile", metavar="BACKEND")
parser.add_argument("--amp", action="store_true", help="autocast to float16, with a GradScaler that skips some steps")
args = parser.parse_args()


class Model(nn.Module):
    def __init__(self):
        super().__init__()
        self.embed = nn.Embedding(31, 8)  # an odd number of rows makes unequal shards
        self.layers = nn.Sequential(nn.Linear(8, 8, bias=False), nn.BatchNorm1d(8), nn.Dropout(0.1), nn.Linear(8, 8))
        self.head = nn.Linear(8, 31, bias=False)
        self.head.weight = self.embed.weight
        self.layers[3].bias.requires_grad_(False)

    def forward(self, tokens):
        return nn.functional.cross_entropy(self.head(self.layers(self.embed(tokens))), (3 * tokens + 1) % 31)


def after_a_delay(record):
    time.sleep(1)
    return True


def wrapped(model):
    if args.wrap in ("ddp", "zero"):
        model = nn.parallel.DistributedDataParallel(model)
    elif args.wrap == "fsdp2":
        from torch.distributed.fsdp import fully_shard

        fully_shard(model.layers[0])
        fully_shard(model)
    elif args.wrap == "stages":
        model = model.layers if dist.get_rank() else model.embed
        if dist.get_rank() == 0:  # as on a busy machine, the other rank is through with its refusal first
            logging.getLogger("workbench_loop.session").addFilter(after_a_delay)
    return torch.compile(model, backend=args.compile) if args.compile else model


def new_optimizer(model):
    if args.wrap != "zero":
        return torch.optim.AdamW(model.parameters(), lr=0.03)
    from torch.distributed.optim import ZeroRedundancyOptimizer

    return ZeroRedundancyOptimizer(model.parameters(), torch.optim.AdamW, lr=0.03)


def train():
    torch.set_num_threads(1)
    torch.manual_seed(0)
    model = wrapped(Model())
    optimizer = new_optimizer(model)
    scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 100)
    scaler = torch.amp.GradScaler("cpu", 2.0**14, growth_factor=4, growth_interval=2, enabled=args.amp)
    learner = wl.join(model, optimizer, lambda model: model(torch.arange(31)), scheduler=scheduler, scaler=scaler)
    for _ in learner.steps(10):
        batch = torch.randint(31, (16,))
        with torch.autocast("cpu", torch.float16, enabled=args.amp):
            loss = model(batch)
        optimizer.zero_grad()
        scaler.scale(loss).backward()
        scaler.step(optimizer)
        scaler.update()
        learning_rate = optimizer.param_groups[0]["lr"]
        scheduler.step()
        measures = {"learning_rate": learning_rate, "loss_scale": scaler.get_scale()}
        if args.compile:
            measures["graphs"] = torch._dynamo.utils.counters["stats"]["unique_graphs"]
        if args.wrap:
            batches = [torch.empty_like(batch) for _ in range(2)]
            dist.all_gather(batches, batch)
            measures["ranks_read_the_same"] = torch.equal(*batches)
        learner.step(loss, tokens=16, batch=batch, **measures)
    print("left the loop\n", end="", flush=True)  # one write, since the ranks share their output


def train_rank(rank, store):
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    dist.init_process_group("gloo", f"file://{store}", rank=rank, world_size=2)
    train()


if "RANK" in os.environ:
    dist.init_process_group("gloo")
    train()
elif args.wrap:
    with tempfile.TemporaryDirectory(dir=wl.folder()) as folder:
        torch.multiprocessing.start_processes(train_rank, (os.path.abspath(f"{folder}/store"),), 2, start_method="fork")
else:
    train()
