"""Pairs of an effect on a Ray cluster. Both arms of a pair train on one machine, so that they round alike."""

import io
import re
import tarfile
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from workbench.config.custom_code.array_files import ARRAYS, array_contents, keep_contents
from workbench.effects.arms import ArmTrainer
from workbench.effects.in_worker import train_arm
from workbench.effects.job import EffectJob, PairCallback, PairTask, collect_custom_sources
from workbench.effects.store import ARMS, Pair
from workbench.effects.workers import run_every_task
from workbench.sweeps.inputs import devices_of
from workbench.sweeps.on_ray import require_inputs
from workbench.sweeps.runner import TrainingTask, joined_ray
from workbench.tape.run_folder import RunFolder, being_written
from workbench.tape.validity import DEVICES, Inputs, software
from workbench.training.checkpoints.checkpoint_files import list_checkpoints
from workbench.training.devices.workload import Workload
from workbench.utils.run_layout import TAPE_DRAFT


def train_on_ray(
    workload: Workload, run: Path, checkpoints: Collection[int], tasks: Sequence[PairTask], on_pair: PairCallback
) -> None:
    """Train pairs on the cluster of this process, or else on the one that ``ray.init()`` finds or starts.

    Parameters
    ----------
    workload : Workload
        The needs of one task.
    run : Path
        The run's folder. Each machine gets a copy, and needs the corpus at the path that the run names.
    checkpoints : collection of int
        Numbers of the checkpoints that this copy includes.
    tasks : sequence of PairTask
    on_pair : callable
        Gets the job, the number and both arms of each finished pair.
    """
    ray = joined_ray()
    archive = ray.put(_pack_run(RunFolder(run), checkpoints))
    arrays = ray.put(array_contents(collect_custom_sources(tasks)))
    inputs = software() | {DEVICES: devices_of(workload, "ray")}

    calls = {}
    for index, (job, pair_number) in enumerate(tasks):
        arguments = (archive, arrays, inputs, job, pair_number)
        calls[index] = TrainingTask(workload=workload, function=train_on_node, arguments=arguments)

    def pass_pair_on(index: int, pair: Pair) -> None:
        task = tasks[index]
        on_pair(task.job, task.pair_number, pair)

    run_every_task(calls, workers=None, on_result=pass_pair_on)


def train_on_node(
    archive: bytes, arrays: Mapping[str, bytes], inputs: Inputs, job: EffectJob, pair_number: int
) -> Pair:
    """Train both arms of a pair on a machine of the cluster, in a temporary copy of the run.

    Parameters
    ----------
    archive : bytes
        The run as a tar archive.
    arrays : mapping
        The files of the arrays that custom parts hold.
    inputs : mapping
        The caller's software, which this machine must have too, and the kind of devices.
    job : EffectJob
    pair_number : int
    """
    require_inputs(inputs, {})
    keep_contents(arrays)
    trainers: dict[str, ArmTrainer] = {}  # so that both arms use one fork
    with TemporaryDirectory() as run_copy, tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(run_copy, filter="data")
        local_job = job._replace(run=run_copy)
        return {arm: train_arm(local_job, pair_number, arm, inputs[DEVICES], trainers) for arm in ARMS}


def _pack_run(folder: RunFolder, checkpoints: Collection[int]) -> bytes:
    """Return a tar archive of what an arm reads of a run, with only the checkpoints of these numbers."""
    unused_paths = _list_unused_paths(folder, checkpoints)

    def keep_if_needed(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        path = folder.path / member.name
        is_file_or_folder = member.isdir() or member.isfile() or member.islnk()
        if not is_file_or_folder or path in unused_paths:
            return None
        has_temporary_name = path.name.startswith(".") or re.fullmatch(TAPE_DRAFT, path.name)
        if has_temporary_name and path != folder.path:
            return None
        return member

    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        archive.add(folder.path, ".", filter=keep_if_needed)
    return buffer.getvalue()


def _list_unused_paths(folder: RunFolder, used_checkpoints: Collection[int]) -> list[Path]:
    """Return the parts of a run's folder that need not be sent to the cluster."""
    paths = [folder.slots, folder.memory, folder.logs, folder.effects]
    paths.append(folder.path / ARRAYS)  # they travel with those of the changed parts
    for number in list_checkpoints(folder.checkpoints):
        if number not in used_checkpoints:
            paths.append(folder.checkpoints / str(number))
    if being_written(folder.path):  # a copy of a growing tape may be torn; the journal yields it again
        paths.append(folder.tape)
    return paths
