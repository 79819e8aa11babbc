"""Data parallel: one process that trains on the batches of all learners."""

import math
from collections.abc import Mapping
from typing import Any

from workbench.config.length import is_limit
from workbench.config.methods._base import AVERAGE_PARAMS, BLOCKING, Fidelity, Method
from workbench.config.placeholders import BATCH_SCALE
from workbench.errors import ConfigError

DATA_PARALLEL = "data_parallel"
JOINT_KEYS = frozenset({"learners", "data.streams", "inner.batch_size", BATCH_SCALE, "virtual.step_s"})
"""Keys that `joint_settings` computes from those of the separate learners."""
COUNTS = ("sync_interval", "rounds", "first_round", "eval_every", "checkpoint_every")
"""Keys that count in merges. Whoever gives one of them counts on a merge for each step."""


def is_joint(values: Mapping[str, Any]) -> bool:
    """Return whether settings, by dotted key, are those of one process that stands for several learners."""
    return bool(values["learners"] == 1 and values["data.streams"] > 1)


def joint_settings(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of one process that trains on the sequences of all learners."""
    learners = values["learners"]
    global_batch = values["global_batch"]
    joint = {"learners": 1, "data.streams": learners * values["data.streams"]}
    if values.get("script.command"):
        return joint | {BATCH_SCALE: learners * values[BATCH_SCALE]}
    listed_sizes = values.get("inner.batch_sizes", ())[:learners]
    batch = sum(listed_sizes) + (learners - len(listed_sizes)) * values["inner.batch_size"]
    if listed_sizes:
        joint["inner.batch_sizes"] = ()
    if values.get("inner.meshes"):  # the one process has ``inner.mesh``
        joint["inner.meshes"] = ""
    joint["inner.batch_size"] = batch
    if global_batch % batch and global_batch > batch:
        if values["data.custom"]:
            raise ConfigError(
                f"data_parallel takes as many batches of data.custom from each learner, "
                f"but global_batch = {global_batch} leaves a remainder; "
                f"allowed: multiples of {batch}, or method = elastic_data_parallel",
                code="conflict",
                key="global_batch",
            )
        # one micro-batch holds the whole global batch, and takes longer in proportion
        joint |= {"inner.batch_size": global_batch, "virtual.step_s": values["virtual.step_s"] * global_batch / batch}
    return joint


def separate_settings(values: Mapping[str, Any]) -> dict[str, Any]:
    """Undo `joint_settings`: return settings with a learner for each stream of the joint batch."""
    streams = values["data.streams"]
    joint_batch = values["inner.batch_size"]
    global_batch = values["global_batch"]
    step_s = values["virtual.step_s"]
    separate = {"learners": streams, "data.streams": 1}
    if values.get("script.command"):
        return separate | {"virtual.step_s": step_s, BATCH_SCALE: values[BATCH_SCALE] / streams}

    batch = max(1, joint_batch // streams)
    while global_batch % batch:  # it must consist of whole micro-batches
        batch -= 1
    separate |= {"inner.batch_size": batch, "virtual.step_s": step_s}
    if global_batch and batch * streams != joint_batch:
        separate["virtual.step_s"] = step_s * batch * streams / joint_batch
        separate["accumulation_max"] = max(values["accumulation_max"], math.ceil(global_batch / (batch * streams)))
    return separate


def counts_on_each_merge(given: Mapping[str, Any]) -> bool:
    """Return whether values that a user gave rule out rare merges (`workbench.config.sync_interval`)."""
    return any(given.get(key) and is_limit(given[key]) for key in COUNTS)


METHOD = Method(
    about="one process makes each step on the global batch of all learners",
    paper="1706.02677",
    values={
        "learners": 1,
        "quorum": 1,
        "grace": "none",
        "sync_interval": 1,
        "fragments": 1,
        **AVERAGE_PARAMS,
        **BLOCKING,
    },
    order=10,
    fidelity=Fidelity(
        compared_with="torch 2.13's AdamW on the global batch",
        exact="matches",
    ),
)
