"""A small GPT on bytes, in PyTorch. The lines that end in ``# joins`` are all that a run needs.

python train_torch.py                                         # alone
workbench train --set learners=2 -- python train_torch.py     # as two learners
"""

import argparse
from pathlib import Path

import torch
from torch import nn
from torch.nn import functional

import workbench_loop as wl  # joins

CONTEXT = 32


class Block(nn.Module):
    """Attention and MLP."""

    def __init__(self, width, heads=2):
        super().__init__()
        self.heads = heads
        self.attention_norm = nn.LayerNorm(width)
        self.mlp_norm = nn.LayerNorm(width)
        self.qkv = nn.Linear(width, 3 * width, bias=False)
        self.out = nn.Linear(width, width)
        self.mlp = nn.Sequential(nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width), nn.Dropout(0.1))

    def forward(self, x):
        q, k, v = self.qkv(self.attention_norm(x)).unflatten(-1, (3, self.heads, -1)).permute(2, 0, 3, 1, 4)
        x = x + self.out(functional.scaled_dot_product_attention(q, k, v, is_causal=True).transpose(1, 2).flatten(2))
        return x + self.mlp(self.mlp_norm(x))


class GPT(nn.Module):
    """Decoder whose head is tied to its embedding. It returns the loss of rows of ``CONTEXT + 1`` bytes."""

    def __init__(self, width, layers):
        super().__init__()
        self.wte = nn.Embedding(256, width)
        self.wpe = nn.Embedding(CONTEXT, width)
        self.h = nn.Sequential(*(Block(width) for _ in range(layers)))
        self.norm = nn.LayerNorm(width)
        self.lm_head = nn.Linear(width, 256, bias=False)
        self.lm_head.weight = self.wte.weight
        for table in (self.wte, self.wpe):
            nn.init.normal_(table.weight, std=0.02)

    def forward(self, rows):
        logits = self.lm_head(self.norm(self.h(self.wte(rows[:, :-1]) + self.wpe.weight)))
        return functional.cross_entropy(logits.flatten(0, 1), rows[:, 1:].flatten())


def read_rows(path):
    """Return the training set and the validation set, (rows, CONTEXT + 1) each."""
    rows = torch.tensor(list(Path(path).read_bytes())).unfold(0, CONTEXT + 1, CONTEXT)
    return rows[:-64], rows[-64:]


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--text", default=argparse.__file__, help="any text file")
    parser.add_argument("--width", type=int, default=32)
    parser.add_argument("--layers", type=int, default=2)
    parser.add_argument("--batch", type=int, default=8)
    parser.add_argument("--steps", type=int, default=300, help="length of the schedule")
    parser.add_argument("--save", help="file for the final weights")
    args = parser.parse_args()

    torch.manual_seed(1337)
    train, validation = read_rows(args.text)
    model = GPT(args.width, args.layers)
    optimizer = torch.optim.AdamW(model.parameters(), lr=3e-3, betas=(0.9, 0.95))
    scheduler = torch.optim.lr_scheduler.LinearLR(optimizer, 1.0, 0.1, args.steps)

    learner = wl.join(model, optimizer, evaluate=lambda model: model(validation), scheduler=scheduler)  # joins
    for _ in learner.steps(args.steps):  # joins; it was range(args.steps)
        batch = train[torch.randint(len(train), (args.batch,))]
        loss = model(batch)
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        scheduler.step()
        learner.step(loss, tokens=args.batch * CONTEXT, batch=batch)  # joins

    print(f"validation loss {model.eval()(validation).item():.4f}")
    if args.save:
        torch.save(model.state_dict(), args.save)


if __name__ == "__main__":
    main()
