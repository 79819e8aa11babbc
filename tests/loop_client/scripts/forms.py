"""One small model in the forms that training scripts have: ``forms.py FORM [WORD ...]``.

Each update adds its rate and examples to ``steps.jsonl``, which no form flushes within its loop. The final tensors go
to ``final.npz``. The random generators decide only the order of the data.
"""

import json
import os
import sys
import tempfile

import numpy as np
import torch
from torch import nn
from torch.optim import lr_scheduler
from torch.optim.optimizer import register_optimizer_step_post_hook
from torch.utils.data import DataLoader, IterableDataset

import workbench_loop as wl

FORM, *WORDS = sys.argv[1:]
EXAMPLES = 40
BATCH = 4
EPOCHS = 3
STEPS = 15
ROWS = [{"labels": index} for index in range(EXAMPLES)]
ACCUMULATION = 3 if "accumulate" in WORDS else 1
RESUMED = next((word.partition("=")[2] for word in WORDS if word.startswith("from=")), None)


class Model(nn.Module):
    """Regression with a bias in a buffer that training changes, as an expert router has."""

    def __init__(self):
        super().__init__()
        self.hidden = nn.Linear(4, 8)
        self.head = nn.Linear(8, 1)
        self.register_buffer("balance", torch.zeros(8))
        self.register_buffer("passes", torch.tensor(0))
        self.examples = []

    def forward(self, labels):
        inputs = torch.outer(labels, torch.arange(1, 5)).sin()
        hidden = (self.hidden(inputs) + self.balance).tanh()
        if self.training:
            self.examples += labels.tolist()
            self.passes += 1
            self.balance -= 0.05 * hidden.detach().mean(0)
        return {"loss": (self.head(hidden) - inputs[:, :1]).square().mean()}


class Stream(IterableDataset):
    def __iter__(self):
        return ({"labels": index} for index in range(10**6))


class AnchoredSGD(torch.optim.SGD):
    def step(self):
        super().step()
        for parameter in self.param_groups[0]["params"]:
            self.state[parameter]["z"] = parameter.detach().clone()


def log_step(learning_rate):
    print(json.dumps({"rate": learning_rate, "examples": model.examples}), file=log)
    model.examples.clear()


def new_loader():
    if "stream" in WORDS:
        return DataLoader(Stream(), BATCH)
    generator = torch.Generator().manual_seed(5) if "generator" in WORDS else None
    return DataLoader(ROWS, BATCH, shuffle=True, generator=generator, num_workers=int("workers" in WORDS))


def validation_loss(model):
    return model(torch.arange(EXAMPLES))["loss"]


def update(batch):
    model.zero_grad()
    loss = model(**batch)["loss"]
    loss.backward()
    optimizer.step()
    return loss


def epoch_loop():
    loader = new_loader()
    if "one_cycle" in WORDS:
        scheduler = lr_scheduler.OneCycleLR(optimizer, 0.1, EPOCHS * len(loader))
    else:
        scheduler = lr_scheduler.StepLR(optimizer, 1, 0.5)
    learner = wl.join(model, optimizer, validation_loss, scheduler=scheduler)
    for _ in range(EPOCHS) if "range" in WORDS else learner.epochs(EPOCHS):
        for batch in learner.batches(loader):
            learner.step(update(batch), BATCH)
            if "one_cycle" in WORDS:
                scheduler.step()
            if "break" in WORDS:
                break
        if "one_cycle" not in WORDS:
            scheduler.step()
    return {}


def step_loop():
    scheduler = lr_scheduler.ExponentialLR(optimizer, 0.9)
    average = torch.optim.swa_utils.AveragedModel(model)
    counts = {"updates": 0}
    learner = wl.join(
        model, None if "no_optimizer" in WORDS else optimizer, scheduler=scheduler, carry=[average, counts]
    )
    for _, batch in zip(learner.steps(STEPS), learner.batches(new_loader()), strict=False):
        loss = update(batch)
        for _ in range(2):
            scheduler.step()
        average.update_parameters(model)
        counts["updates"] += 1
        learner.step(loss, BATCH, averaged=average.n_averaged, **counts)
    return counts


def by_hand():
    learner = wl.join(model)
    for epoch in learner.epochs(range(1, EPOCHS + 1)):
        for first in learner.batches((first for first in range(0, EXAMPLES, BATCH)), EXAMPLES // BATCH):
            model.zero_grad()
            loss = model(torch.arange(first, first + BATCH))["loss"]
            loss.backward()
            for parameter in model.parameters():
                parameter.data -= 0.1 / epoch * parameter.grad
            log_step(0.1 / epoch)
            learner.step(loss, BATCH, learning_rate=0.1 / epoch)
    return {}


def accelerate_loop():
    from accelerate import Accelerator

    accelerator = Accelerator(cpu=True, gradient_accumulation_steps=ACCUMULATION)
    loader = new_loader()
    scheduler = lr_scheduler.LinearLR(optimizer, 1.0, 0.1, EPOCHS * -(-len(loader) // ACCUMULATION))
    wrapped, stepper, loader, scheduler = accelerator.prepare(model, optimizer, loader, scheduler)
    learner = wl.join(wrapped, stepper, scheduler=scheduler)
    for _ in learner.epochs(EPOCHS):
        for batch in learner.batches(loader):
            with accelerator.accumulate(wrapped):
                loss = wrapped(**batch)["loss"]
                accelerator.backward(loss)
                stepper.step()
                scheduler.step()
                stepper.zero_grad()
            if accelerator.sync_gradients:
                learner.step(loss, BATCH)
    return {}


def hugging_face():
    from transformers import Trainer, TrainingArguments

    arguments = TrainingArguments(
        "out",
        num_train_epochs=EPOCHS,
        save_steps=4 if "saves" in WORDS else 500,
        learning_rate=0.02,
        per_device_train_batch_size=BATCH,
        gradient_accumulation_steps=ACCUMULATION,
        logging_steps=1,
        report_to=[],
        use_cpu=True,
        disable_tqdm=True,
    )
    trainer = Trainer(model, arguments, train_dataset=ROWS)
    wl.join_trainer(trainer)
    return {"updates": trainer.train(RESUMED).global_step}


def lightning_module():
    import lightning

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.model = model

        def training_step(self, batch):
            return model(batch["labels"])

        def validation_step(self, batch):
            self.log("val_loss", validation_loss(model), batch_size=1)

        def configure_optimizers(self):
            return [optimizer], [lr_scheduler.StepLR(optimizer, 1, 0.5)]

    kinds = lightning.pytorch.callbacks
    callbacks = []
    if "saves" in WORDS:
        callbacks.append(kinds.ModelCheckpoint("out", "{step}", save_top_k=-1, every_n_train_steps=4))
        callbacks.append(kinds.ModelCheckpoint("out", "{epoch}", save_top_k=-1))
    trainer = lightning.Trainer(
        max_epochs=EPOCHS,
        accumulate_grad_batches=ACCUMULATION,
        accelerator="cpu",
        callbacks=callbacks,
        logger=False,
        enable_progress_bar=False,
        enable_model_summary=False,
    )
    wl.join_trainer(trainer)
    trainer.fit(Module(), new_loader(), range(1), ckpt_path=RESUMED)
    return {"updates": trainer.global_step}


def train(rank=0, store=None):
    if store:
        os.environ.update(RANK=str(rank), LOCAL_RANK=str(rank), WORLD_SIZE="2", LOCAL_WORLD_SIZE="2")
        os.environ.update(MASTER_ADDR="127.0.0.1", GLOO_SOCKET_IFNAME="lo")
        torch.distributed.init_process_group("gloo", f"file://{store}", rank=rank, world_size=2)
    if rank == 0:
        register_optimizer_step_post_hook(lambda optimizer, *_: log_step(optimizer.param_groups[0]["lr"]))
    counts = globals()[FORM]()
    if rank == 0:
        tensors = {name: tensor.float().numpy() for name, tensor in model.state_dict().items()}
        np.savez(wl.folder() / "final.npz", **tensors, **counts)
    log.close()


if __name__ == "__main__":  # a loader's workers import this file again
    torch.manual_seed(0)
    model = Model()
    if FORM != "by_hand":
        optimizer = (AnchoredSGD if "anchored" in WORDS else torch.optim.SGD)(model.parameters(), 0.1, momentum=0.5)
    with open(wl.folder() / "steps.jsonl", "a") as log:
        if "ranks" in WORDS:
            with tempfile.TemporaryDirectory(dir=wl.folder()) as folder:
                torch.multiprocessing.start_processes(
                    train, (os.path.abspath(f"{folder}/store"),), 2, start_method="fork"
                )
        else:
            train()
