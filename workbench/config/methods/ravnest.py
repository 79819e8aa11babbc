"""Ravnest."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from workbench.config.methods._base import AVERAGE_PARAMS, GOSSIP, Fidelity, Method
from workbench.config.registry import read_part


def pipeline_label(values: Mapping[str, Any]) -> str:
    """Return the label of a run whose learners are pipelines; else an empty one."""
    return "pipelines modelled by their step time" if read_part(values["work"]).name == "pipeline" else ""


METHOD = Method(
    about="each learner is an asynchronous pipeline with delayed gradients; they average over a ring",
    paper="2401.01728",
    values={
        **GOSSIP,
        **AVERAGE_PARAMS,
        "topology": "ring",
        "work": "pipeline(devices='0.5,0.5 0.6,0.4', micro_batches=1, transfer=0.0)",
        "inner.gradient_delay": 1,
    },
    usual=("work", "inner.gradient_delay"),
    order=210,
    fidelity=Fidelity(
        exact="gradients that are applied late, parameter averaging",
        emulated="step time; the ring",
        left_out="real stages; the genetic search for clusters",
        reading="one gradient delay for all stages. It is a setting, and the planner follows it.",
    ),
    emulation_label=pipeline_label,
)
