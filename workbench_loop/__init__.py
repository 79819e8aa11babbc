"""Client that makes a training loop of your own a learner of ``workbench train -- python my_train.py``.

It needs Python 3.8 and numpy. It starts one thread, for copies to the host, only if the params are on an accelerator.
Without a run its calls do nothing, so the script still runs alone.
The manual's page is ``docs/train/own-loop.md``.

>>> import numpy as np
>>> learner = join({"w": np.zeros(4, np.float32)})
>>> list(learner.steps(3))
[0, 1, 2]
"""

from workbench_loop.file_view import install_view as _install_view
from workbench_loop.learner import Learner, folder, join
from workbench_loop.reads import log_reads as _log_reads
from workbench_loop.trainers import join_trainer

__all__ = ["Learner", "folder", "join", "join_trainer"]

_install_view()
_log_reads()  # at import, since a script opens its data before it joins
