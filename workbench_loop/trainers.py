"""A ``Trainer`` of Hugging Face or Lightning as a learner."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from workbench_loop.session import get_session, is_in_run
from workbench_loop.state import LoopRefusal, as_list


def join_trainer(trainer: Any, *, carry: Sequence[Any] = (), statistics: Sequence[str] = ()) -> None:
    """Make the following ``trainer.train()`` or ``trainer.fit()`` take part in the run that started this script.

    The learners share the batches of the Trainer's own loader, and its length is the run's. Until the end its
    checkpoints go to `folder`. Its validation set gives the validation loss.

    Parameters
    ----------
    trainer
        A ``Trainer`` of Hugging Face or Lightning that has not begun to train. Without a run it is left as it is.
    carry
        Further state that a joiner takes from a peer and a checkpoint holds, as for `join`. Name a callback for early
        stopping here, so that its patience survives a restart.
    statistics
        Names of buffers to average at each merge, as for `join`.

    Notes
    -----
    The position in a loader that has a length follows the global step, and that in a streaming dataset the learner's
    own. With ``resume_from_checkpoint``, each learner skips the batches of the earlier steps, unless
    ``ignore_data_skip`` is set. With Lightning's ``ckpt_path``, the epoch goes on at the checkpoint's batch, and a
    stream begins anew.

    An epoch has fewer steps with more learners. So if a Trainer's length is given in epochs and its scheduler steps at
    each update, a checkpoint from another number of learners is refused. Set ``max_steps`` instead.
    """
    if not is_in_run():
        return
    try:
        if hasattr(trainer, "fit_loop"):
            from workbench_loop.lightning_callback import attach_callback
        elif hasattr(trainer, "callback_handler"):
            from workbench_loop.trainer_callback import attach_callback
        else:
            message = f"join_trainer needs a Trainer of transformers or Lightning, and got a {type(trainer).__name__}"
            raise LoopRefusal("bad_argument", message)
        attach_callback(trainer, as_list(carry), statistics)
    except LoopRefusal as refusal:
        get_session().refuse_and_exit(refusal)
