"""Ravnest."""

from collections.abc import Mapping
from typing import Any

from workbench.config.methods._base import AVERAGE_PARAMS, GOSSIP, Fidelity, Method
from workbench.config.registry import read_part


def pipeline_label(values: Mapping[str, Any]) -> str:
    """Return the label of a run whose learners are pipelines; else an empty one."""
    if read_part(values["work"]).name == "pipeline":
        return "pipelines modelled by their step time"
    return ""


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
        compared_with="ravenprotocol/ravnest 5abee2a",
        exact="matches a three-stage pipeline with `inner.delay_per=stage`; the default has a relative error of "
        "0.028 against a single stage",
        emulated="step time; the ring",
        reading=(
            "By default the whole model has one delay, and a gradient that was computed before the learners "
            "average their params can be applied afterwards. With `inner.delay_per=stage` there are "
            "`inner.gradient_delay` + 1 stages with equally many layers, whatever `work.devices` says. The last "
            "has no delay, and all are drained before an average. In the authors' code the delays depend on "
            "timing; in the comparison each stage alternated forward and backward passes."
        ),
        left_out="stages on devices of their own; the time of a drain; the genetic search for clusters",
    ),
    emulation_label=pipeline_label,
)
