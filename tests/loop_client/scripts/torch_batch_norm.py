"""A regression with a BatchNorm, whose running variance falls from 1 to about 0.03."""

import torch
from torch import nn

import workbench_loop as wl

INPUT_SCALE = 0.3


def compute_loss(model, x):
    return (model(x)[:, 0] - torch.sin(3 * x.sum(1))).square().mean()


torch.manual_seed(0)
model = nn.Sequential(nn.Linear(4, 32, bias=False), nn.BatchNorm1d(32), nn.ReLU(), nn.Linear(32, 1))
optimizer = torch.optim.Adam(model.parameters(), lr=0.01)
validation = INPUT_SCALE * torch.randn(1024, 4)

learner = wl.join(model, optimizer, evaluate=lambda model: compute_loss(model, validation))
for _ in learner.steps(1000):
    batch = INPUT_SCALE * torch.randn(128, 4)
    loss = compute_loss(model, batch)
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    learner.step(loss, tokens=len(batch), batch=batch)
