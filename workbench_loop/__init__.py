"""Client that makes a training loop of your own a learner of ``workbench train -- python my_train.py``.

It needs Python 3.8 and numpy. It starts one thread, for copies to the host, only if the params are on an accelerator.
Without a run its calls do nothing, so the script still runs alone. The manual's page is ``docs/train/own-loop.md``.

>>> import numpy as np
>>> learner = join({"w": np.zeros(4, np.float32)})
>>> list(learner.steps(3))
[0, 1, 2]

Each learner runs a *copy* of the script. A first copy makes two *trial* steps, from which the run writes the *plan* of
all others. A *joiner* is a copy that starts during the run, and gets the state of a *peer* or of a checkpoint. State
that it gets is said to *travel*.

The calls of a script
    - ``learner``: `join` and `Learner`.
    - ``trainers``: `join_trainer`, with ``trainer_callback`` and ``lightning_callback``.
    - ``bytecode``: whether the loop was left by ``break``, or ignores the result of a call.

The connection to the run
    - ``session``: answers the run's orders. Read it after ``learner``.
    - ``wire`` and ``message_heads``: the messages, and the keys of their heads.
    - ``plan`` and ``progress``: what a copy is told in advance, and its place in the loop.
    - ``background_transfer`` and ``copying``: copies from an accelerator during a step, and on the host between two.
    - ``codes`` and ``script_warnings``: the codes of refusals and warnings, and the file of a copy's warnings.
    - ``preemption`` and ``trackers``: signals to a copy, and the end of its files and experiment trackers.

Params and opt_state
    - ``state``: the interface, with the adapters ``torch_state``, ``jax_state``, ``nnx_state`` and ``numpy_state``.
    - ``torch_tensors``, ``torch_optimizers``, ``torch_schedule`` and ``torch_ranks``: the parts for PyTorch.
    - ``carried_state`` and ``rate_variables``: what travels with the opt_state.
    - ``rank_states``: an opt_state that differs between ranks.

Data
    - ``batches``: the loader that the script gets, and the batch that is due.
    - ``batch_share``: which batches belong to which learner.
    - ``batch_reader`` and ``torch_loaders``: reading them from any position.
    - ``stream_shuffle``: another order of a stream, for an effect.
    - ``data_seeds`` and ``sampling``: seeds, and the examples of `Learner.indices`.

Checks of the script
    - ``start_check`` and ``loaded_files``: whether all copies begin alike, and the checkpoints that they read.
    - ``local_tensors`` and ``torch_detectors``: state that no merge reaches.
    - ``lost_state``: state that a restart loses, found through ``source_analysis`` and ``object_numbers``.
    - ``provenance``, ``file_reads`` and ``file_view``: the sources, libraries and files on which a result depends.
"""

from workbench_loop.file_reads import log_reads as _log_reads
from workbench_loop.file_view import install_view as _install_view
from workbench_loop.learner import Learner, folder, join
from workbench_loop.trainers import join_trainer

__all__ = ["Learner", "folder", "join", "join_trainer"]

_install_view()
_log_reads()  # at import, since a script opens its data before it joins
