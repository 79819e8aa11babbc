"""The page of what custom code is told: the context of a part, and the learner of a script."""

from collections.abc import Iterator

from docs.make.reference.declarations import attributes, fields
from docs.make.reference.markdown import MADE, glossary, sentence
from workbench.algorithms.assignments import Assignment, LastMerge, WorkContext
from workbench.algorithms.context import MergeContext, PartContext, SteeringContext, TensorContext
from workbench.algorithms.custom_folds import FoldContext
from workbench.algorithms.topology import TopologyContext
from workbench.algorithms.trigger import DriftContext
from workbench.training.optim.optimizer_context import OptimizerContext
from workbench_loop import Learner

SECTIONS: dict[str, tuple[type, ...]] = {
    "Every part": (TensorContext, PartContext),
    "Merge rules, corrections and outer optimisers": (MergeContext,),
    "Folds": (FoldContext,),
    "Topologies": (TopologyContext,),
    "Triggers": (DriftContext, SteeringContext),
    "Work policies": (WorkContext,),
    "Inner optimisers": (OptimizerContext,),
}


def context() -> Iterator[str]:
    yield f"""# Contexts

{MADE}

A [custom part](../extend/extending.md) that names the parameter `ctx` gets the attributes of every part, and those of
its kind. A work policy also gets those of a [trigger's decision](#triggers). An inner optimiser is compiled, and gets
only [its own](#inner-optimisers)."""
    for title, classes in SECTIONS.items():
        yield f"\n## {title}"
        for cls in classes:
            yield f"\n{sentence(cls)}"
            yield glossary("`ctx`", attributes(cls))
    for name, cls in (("ctx.last_merge", LastMerge), ("ctx.assignments[i]", Assignment)):
        yield f"\n{sentence(cls)}"
        yield glossary(f"`{name}`", fields(cls))
    yield """
## The learner of a script

`wl.join` returns this object to [your own loop](../train/own-loop.md). The
[API reference](api.md#in-a-training-script) has the arguments of its methods."""
    yield glossary("`learner`", attributes(Learner))
