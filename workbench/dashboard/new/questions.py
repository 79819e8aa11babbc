"""Questions that a new experiment can begin from: each is a filled form that shows a handful of its fields."""

from typing import Any, NamedTuple

from workbench.config import RunConfig, preset
from workbench.config.given_keys import with_adapting
from workbench.config.length import NO_LIMIT, RunLength
from workbench.faults.situations import CONSTANT_RATE, PRESET

UNTIL_STOPPED: dict[str, Any] = {"rounds": NO_LIMIT, **CONSTANT_RATE, "machine.checkpoint_budget_gb": 0.5}
"""A run without an end: its learning rate does not decay, and its checkpoints thin out within a small budget."""
FITTED_KEYS = ("rounds", "eval_every", "inner.learning_rate", "outer_learning_rate")
"""Settings of a question that suit only `PRESET`."""
LENGTH = {"rounds": "merges", "seeds": "seeds"}


class Question(NamedTuple):
    """A beginning of the form.

    title: on its button; for a sweep also the question of the study
    about: what the runs do
    settings: changes to `PRESET`
    texts: fields that are no settings, such as the values of a sweep
    shown: labels of the fields that are not folded, by key; empty: the usual ones
    faults: tables of a scenario, which every run gets
    """

    title: str
    about: str
    settings: dict[str, Any]
    texts: dict[str, str]
    shown: dict[str, str]
    faults: tuple[dict[str, Any], ...] = ()

    @property
    def config(self) -> RunConfig:
        return self.apply_to(PRESET)

    def apply_to(self, name: str) -> RunConfig:
        """Return a preset with what makes the question; any but `PRESET` keeps its length and learning rates."""
        settings = dict(self.settings)
        if name != PRESET:
            for key in FITTED_KEYS:
                settings.pop(key, None)
        config = preset(name).set(settings, learners=preset(PRESET).learners)
        if RunLength.of(config).has_budget:
            return config
        return with_adapting(config, ["rounds"])  # nobody typed them, so a budget replaces them

    @property
    def is_sweep(self) -> bool:
        return bool(self.texts)


QUESTIONS = {
    "grace": Question(
        title="Is it worth waiting for stragglers?",
        about="Three of four learners are a little slower. The syncer merges without them, or waits in a grace window.",
        settings={"rounds": 64, "inner.learning_rate": 0.02, "grace": "fixed", "virtual.slow": (1.0, 1.25, 1.25, 1.25)},
        texts={"vary": "grace_s", "values of vary": "0, 0.2", "seeds": "8"},
        shown={"values of vary": "grace windows [s]", "virtual.slow": "relative step time per learner", **LENGTH},
    ),
    "merge": Question(
        title="Which merge rule withstands a corrupt learner?",
        about="One of four learners always sends -2 times its outer gradient, which the guard does not catch.",
        settings={"rounds": 40, "eval_every": 4, "inner.learning_rate": 0.04, "outer_learning_rate": 0.35, "quorum": 4},
        texts={"vary": "merge", "values of vary": "mean, rda, median", "seeds": "8"},
        shown={"values of vary": "merge rules", **LENGTH},
        faults=({"kind": "scale", "learner": 3, "at_s": 0.0, "count": 10**6, "factor": -2.0},),
    ),
    "stale": Question(
        title="Is stale work worth merging?",
        about="Three of four learners are far away, so their work misses a merge. It is dropped, or merged late.",
        settings={
            "rounds": 30,
            "eval_every": 2,
            "sync_interval": 4,
            "fragments": 1,
            "overlap": 1,
            "inner.learning_rate": 0.06,
            "outer_momentum": 0.0,
            "virtual.far_s": (0.0, 0.2, 0.2, 0.2),
        },
        texts={"vary": "max_staleness", "values of vary": "0, 2", "seeds": "8"},
        shown={"values of vary": "maximum staleness", "virtual.far_s": "delay of each learner [s]", **LENGTH},
    ),
    "run": Question(
        title="A single run",
        about="Real processes on this machine, until you stop them. Watch, kill a learner, change the merge rule.",
        settings=UNTIL_STOPPED,
        texts={},
        shown={"preset": "preset", "method": "method", "learners": "learners", "data.path": "corpus"},
    ),
}
"""By the name that its button sends; the page opens with the first."""
