"""One of two learners of torchft's DiLoCo, for `bench_peer`; it runs in an environment of its own.

Its model has the size of that of ``tiny-4``. On request it trains for a number of steps, by itself or as a member of
the group, and answers with the time that they took.
"""

import json
import os
import sys
import time
from datetime import timedelta

import torch
from torch import nn
from torchft import Manager, ProcessGroupGloo
from torchft.local_sgd import DiLoCo

LAYERS = 2
WIDTH = 128
HEADS = 4
MLP = 528
CONTEXT = 64
BYTES = 256
BATCH = 8
LIMIT = timedelta(seconds=60)


class Decoder(nn.Module):
    """Decoder over bytes."""

    def __init__(self):
        super().__init__()
        self.embedding = nn.Embedding(BYTES, WIDTH)
        layer = nn.TransformerEncoderLayer(
            WIDTH, HEADS, MLP, dropout=0.0, batch_first=True, norm_first=True, bias=False
        )
        self.layers = nn.TransformerEncoder(layer, LAYERS, enable_nested_tensor=False)
        self.register_buffer("mask", nn.Transformer.generate_square_subsequent_mask(CONTEXT), persistent=False)

    def forward(self, tokens):
        hidden = self.layers(self.embedding(tokens), mask=self.mask, is_causal=True)
        return hidden @ self.embedding.weight.T


def trainer():
    """Return a model, its optimiser, and a function that makes one step."""
    torch.manual_seed(0)
    model = Decoder()
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-3, fused=True)
    tokens = torch.randint(BYTES, (BATCH, CONTEXT + 1))

    def step():
        optimizer.zero_grad()
        logits = model(tokens[:, :-1])
        nn.functional.cross_entropy(logits.flatten(0, 1), tokens[:, 1:].flatten()).backward()
        optimizer.step()

    return model, optimizer, step


def split_into_fragments(model, count):
    """Return modules that share out the model's tensors, the largest first and each to the smallest so far."""
    fragments = [nn.ParameterList() for _ in range(count)]
    for tensor in sorted(model.parameters(), key=torch.numel, reverse=True):
        smallest = min(fragments, key=lambda fragment: sum(map(torch.numel, fragment)))
        smallest.append(tensor)
    return fragments


def main(number, lighthouse, period, fragment_count):
    torch.set_num_threads(1)
    store = torch.distributed.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
    model, optimizer, step = trainer()
    _, _, alone = trainer()
    manager = Manager(
        pg=ProcessGroupGloo(timeout=LIMIT),
        min_replica_size=2,
        use_async_quorum=False,
        load_state_dict=lambda state: model.load_state_dict(state),
        state_dict=lambda: model.state_dict(),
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
    fragments = split_into_fragments(model, fragment_count)
    outer = [torch.optim.SGD(fragment.parameters(), lr=0.7, momentum=0.9, nesterov=True) for fragment in fragments]
    with DiLoCo(manager, fragments, optimizer, outer, sync_every=period, backup_device=torch.device("cpu")):
        print(json.dumps({"parameters": sum(p.numel() for p in model.parameters())}), flush=True)
        for line in sys.stdin:
            asked = json.loads(line)
            make = step if asked["together"] else alone
            began = time.monotonic()
            for _ in range(asked["steps"]):
                make()
            print(json.dumps({"step_s": (time.monotonic() - began) / asked["steps"]}), flush=True)
    sys.stdout.flush()
    os._exit(0)  # its servers' threads would wait for the other learner


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2], int(sys.argv[3]), int(sys.argv[4]))
