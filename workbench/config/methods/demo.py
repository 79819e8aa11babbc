"""DeMo: decoupled momentum."""

from collections.abc import Mapping
from typing import Any

from workbench.config.methods._base import EVERY_STEP, Fidelity, Method
from workbench.config.registry import read_part
from workbench.errors import ConfigError


def check_chunks(merge: str, codec: str) -> None:
    """Raise `ConfigError` if the mean over senders would look for them in other chunks than the codec's."""
    rule = read_part(merge)
    coder = read_part(codec)
    if (rule.name, coder.name) == ("sender_mean", "dct_topk") and rule.options["chunk"] != coder.options["chunk"]:
        line = f"merge.chunk = {rule.options['chunk']}, but codec.chunk = {coder.options['chunk']}"
        raise ConfigError(f"{line}; set both to the same", code="conflict", key="merge")


def _check(values: Mapping[str, Any], learners: int) -> None:
    check_chunks(values["merge"], values["codec"])


METHOD = Method(
    about="after every step learners send the top-k DCT coefficients of their momentum, for a sign step",
    paper="2411.19870",
    values={
        **EVERY_STEP,
        "inner.payload": "gradient",
        "inner.optimizer": "sign_sgd",
        "inner.scale_at": "learner",
        "codec": "dct_topk(k=32, chunk=64, decay=0.999)",
        "merge": "sender_mean(chunk=64)",
        "weights": "uniform",
        "topology": "all_gather",
    },
    usual=("codec", "merge", "topology"),
    order=140,
    fidelity=Fidelity(
        compared_with="bloc97/DeMo 0e48145",
        exact="matches",
        emulated="all-gather",
        left_out="weight decay",
    ),
    check=_check,
    earlier={"inner.scale_at": "syncer"},
)
