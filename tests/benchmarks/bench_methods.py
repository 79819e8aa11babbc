"""Each method with its defaults at 2, 4 and 16 learners: ``python -m tests.benchmarks methods``.

Every learner makes `STEPS` steps on the preset ``lab-4``, in virtual time. A method is sane if it uses the work of its
learners, and if more learners, who bring more tokens, do not raise its loss.
"""

import sys
import tempfile
from collections.abc import Iterable

import workbench as wb
from tests.benchmarks.rows import Row, at_most, print_rows
from workbench.config.methods import METHODS

LEARNERS = (2, 4, 16)
STEPS = 144
LOSS_MAX = 3.5
"""Validation loss of a model that knows little more than the frequencies of bytes [nats]."""
RISE_MAX = 0.1
"""Loss by which a run may end above the one with the next fewer learners [nats]."""
LOST_SHARE_MAX = 0.05


def train(method: str, learners: int) -> tuple[float, float]:
    """Return the last validation loss, and the share of the tokens that were lost."""
    config = wb.preset("lab-4").set(method=method).set(learners=learners)
    tokens = STEPS * learners * wb.preset("lab-4").inner.batch_size * config.model.seq_len
    with tempfile.TemporaryDirectory() as folder:
        run = wb.train_virtual(config, out=f"{folder}/run", until_tokens=tokens, checkpoint_every=0, eval_every=10**6)
        summary = run.tape.wb.summary()
    return summary["val_loss_last"], summary["tokens_lost"] / summary["tokens_processed"]


def run(methods: Iterable[str] = METHODS) -> list[Row]:
    rows = []
    for method in methods:
        loss_max = LOSS_MAX
        lost_shares = []
        for learners in LEARNERS:
            loss, lost_share = train(method, learners)
            rows.append(at_most(f"{method}, {learners} learners: loss", loss, loss_max, "nats"))
            loss_max = min(loss + RISE_MAX, LOSS_MAX)
            lost_shares.append(lost_share)
        rows.append(at_most(f"{method}: largest share of lost tokens", max(lost_shares), LOST_SHARE_MAX))
    return rows


if __name__ == "__main__":
    for name in sys.argv[1:] or METHODS:
        print_rows(run([name]))
