"""The functions that a worker process runs for an effect."""

import gc
import os
from functools import cache

from workbench.effects.arms import ArmTrainer
from workbench.effects.drafts import DraftWriter
from workbench.effects.job import EffectJob
from workbench.effects.store import CHANGED, ArmCurve
from workbench.host.priority import BATCH_NICE
from workbench.sweeps.recording import recording
from workbench.tape.validity import DEVICES

_trainers: dict[str, ArmTrainer] = {}
"""In a worker: the trainer of its latest job, by ticket."""


def train_arm(
    job: EffectJob, pair_number: int, arm: str, devices: str, trainers: dict[str, ArmTrainer] = _trainers
) -> ArmCurve:
    """Train an arm, and record the inputs on which it rests.

    Parameters
    ----------
    job : EffectJob
    pair_number : int
        Decides the random draws.
    arm : str
        ``changed`` or ``unchanged``.
    devices : str
        The kind of devices, to be recorded as an input.
    trainers : dict
        Holds the latest job's trainer, and so its fork, for the next arm. The default lasts as long as the process.
    """
    with recording(job.files) as inputs:
        curve = _obtain_trainer(job, trainers).train(pair_number, arm)
    curve.inputs = inputs | {DEVICES: devices}
    return curve


def train_arm_in_background(job: EffectJob, pair_number: int, arm: str, devices: str) -> ArmCurve:
    """Call `train_arm` at batch priority, which this process then keeps."""
    _lower_priority()
    return train_arm(job, pair_number, arm, devices)


def restore_script(job: EffectJob, pair_number: int, is_background: bool) -> str | None:
    """Try to restore a script at its fork; return why that failed, or None. It reports as a pair's changed arm."""
    if is_background:
        _lower_priority()
    draft = DraftWriter(job.drafts_folder, pair_number, CHANGED)
    with recording(job.files):
        return _obtain_trainer(job, _trainers).restore_script(draft)


def _obtain_trainer(job: EffectJob, trainers: dict[str, ArmTrainer]) -> ArmTrainer:
    """Return a job's trainer, and leave only it in ``trainers``. That of an earlier job serves if it has the fork."""
    if job.ticket in trainers:
        return trainers[job.ticket]

    if trainers:
        _ticket, earlier_trainer = trainers.popitem()
        if earlier_trainer.take_over(job):
            trainers[job.ticket] = earlier_trainer
            return earlier_trainer
        del earlier_trainer
        gc.collect()  # its worlds are full of cycles, and the pool has no room for two

    trainers[job.ticket] = ArmTrainer(job)
    return trainers[job.ticket]


@cache
def _lower_priority() -> None:
    """Give this process batch priority. It does so once, before JAX starts its threads, which inherit it."""
    os.nice(BATCH_NICE)
