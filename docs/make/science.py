"""Runs behind ``docs/results/findings.md``: ``make science`` trains the missing ones, then writes the page.

Settings x seeds are trained in virtual time with real gradients, by the engine of `workbench.sweep`.  A run that is in
the file is never trained again; a stop loses the runs in hand.  ``python -m docs.make.science page`` trains nothing.
"""

from __future__ import annotations

import json
import math
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import xarray as xr

from workbench.config import RunConfig, diff
from workbench.config.load import asked, load
from workbench.sweeps.sweep import labelled, train_all
from workbench.sweeps.training import RunSpec, SweepAxis, SweepCell, axis_of, cells_of

RESULTS = Path(__file__).parents[1] / "results" / "findings.json"
RUNS = Path("runs/science")
TUNING_SEED = 100
"""Seed of the runs that choose learning rates; no other run has it."""
SEEDS = 5
STEPS = 200
"""Steps of each learner."""
SMALL: Mapping[str, Any] = {
    "learners": 4,
    "rounds": STEPS,
    "eval_every": STEPS,
    "eval_batches": 45,
    "model.layers": 1,
    "model.width": 64,
    "model.heads": 2,
    "model.kv_heads": 1,
    "model.mlp": 128,
    "model.context": 32,
    "virtual.step_model": "fixed",
    "machine.threads": 1,
}
"""Settings of all runs, unless a study has others."""
GRID = {"inner.rate": (0.003, 0.006, 0.012), "outer_rate": (0.3, 0.5, 0.8)}
"""Learning rates that each method tries: first the inner ones, then, with the best of them, the outer ones."""
FAILURES = "mtbi=10s,kinds=kill,down=2"
"""A learner is killed every 100 steps on average, and is away for 20."""


class Variant(NamedTuple):
    """One side of a comparison: its settings, and the name under which its learning rates are tuned."""

    settings: Mapping[str, Any]
    rates: str = "decoupled"
    chaos: str = ""


class Study(NamedTuple):
    """Variants under equal conditions.

    Attributes
    ----------
    variants : dict of str to Variant
    over : dict of str to sequence
        Conditions that all of them meet.
    seeds : int
    """

    variants: Mapping[str, Variant]
    over: Mapping[str, tuple[Any, ...]] = {}
    seeds: int = SEEDS


METHODS = ("data_parallel", "local_adam", "local_sgd", "diloco", "streaming_diloco", "decoupled")
RULES = ("mean", "rda_embedding", "rda", "rda_all")
"""Merge rules: RDA for nothing, for embeddings alone, for all but embeddings, for everything."""
KINDS = ("moe", "vit")
TUNED: Mapping[str, Mapping[str, Any]] = {
    **{name: {"method": name} for name in METHODS},
    **{rule: {"merge": rule} for rule in RULES if rule != "rda"},
    **{f"{kind} {name}": {"model": kind, "method": name} for kind in KINDS for name in ("data_parallel", "decoupled")},
}
"""Sides whose learning rates are tuned, each with four learners."""
FIXED_OUTER = ("data_parallel", "local_adam", "local_sgd")
"""Methods that take the mean as it is: an outer learning rate of 1 defines them."""
HALF_SLOW = {"virtual.slow": (1.0, 1.0, 1.22, 1.22), "virtual.step_model": "jitter"}
"""Two of four learners are 18 % slower; all steps vary by a tenth."""


def _kinds(kind: str) -> Study:
    side = f"{kind} " if kind in KINDS else ""
    return Study(
        {
            "data parallel": Variant({"model": kind, "method": "data_parallel"}, f"{side}data_parallel"),
            "decoupled": Variant({"model": kind}, f"{side}decoupled"),
            "decoupled, failures": Variant({"model": kind}, f"{side}decoupled", FAILURES),
        }
    )


STUDIES: Mapping[str, Study] = {
    "methods": Study({name: Variant({"method": name}, name) for name in METHODS}, {"learners": (4, 8)}),
    "rules": Study(
        {rule: Variant({"merge": rule}, "decoupled" if rule == "rda" else rule) for rule in ("rda", "mean")},
        {"learners": (2, 4, 8, 16)},
    ),
    "codecs": Study({codec: Variant({"codec": codec}) for codec in ("bf16", "int4", "two_bit", "one_bit")}),
    "speeds": Study(
        {
            "K = M": Variant({**HALF_SLOW, "quorum": 4, "grace": "none", "lead": 2}),
            "K = 1, no grace": Variant({**HALF_SLOW, "grace": "none"}),
            "K = 1, adaptive grace": Variant(HALF_SLOW),
        }
    ),
    "decoder": _kinds("decoder"),
    "moe": _kinds("moe"),
    "vit": _kinds("vit"),
    "embeddings": Study(
        {rule: Variant({"merge": rule}, "decoupled" if rule == "rda" else rule) for rule in RULES},
        {"learners": (8, 16)},
    ),
}
"""Questions, those that most readers have first."""

LearningRates = Mapping[str, Mapping[str, float]]
Key = tuple[str, str, int]


class Results:
    """Results file: a line for each run, with the settings that differ from those of all."""

    def __init__(self, path: Path = RESULTS) -> None:
        self.path = path
        self.settings = words(RunConfig(), load(**SMALL))
        stored = json.loads(path.read_text(encoding="utf-8")) if path.exists() else {}
        rows = stored["runs"] if stored.get("settings") == self.settings else []
        self.runs: dict[Key, dict[str, Any]] = {
            (row.pop("settings"), row.pop("chaos", ""), row.pop("seed")): row for row in rows
        }

    def of(self, cell: SweepCell) -> dict[str, Any] | None:
        """Return the numbers of a run, None if it has not been made."""
        return self.runs.get(key_of(cell))

    def keep(self, cell: SweepCell, metrics: dict[str, Any]) -> None:
        """Add a run to the file."""
        self.runs[key_of(cell)] = {
            name: round(value, 5) if isinstance(value, float) else value for name, value in metrics.items()
        }
        self.write()

    def write(self) -> None:
        """Write the file, whole or not at all."""
        lines = [
            json.dumps({"settings": settings, **({"chaos": chaos} if chaos else {}), "seed": seed, **numbers})
            for (settings, chaos, seed), numbers in sorted(self.runs.items())
        ]
        head = json.dumps({"command": "make science", "settings": self.settings}, indent=1)[:-2]
        draft = self.path.with_suffix(".draft")
        draft.write_text(f'{head},\n "runs": [\n  ' + ",\n  ".join(lines) + "\n ]\n}\n", encoding="utf-8")
        draft.rename(self.path)


def words(usual: RunConfig, config: RunConfig) -> str:
    """Return the settings that differ, as ``--set`` takes them."""
    changed = {key: value for key, (_, value) in diff(usual, config).items() if key != "seed"}
    return " ".join(f"{key}={_word(value)}" for key, value in changed.items())


def _word(value: Any) -> str:
    if isinstance(value, tuple):
        return ",".join(map(_word, value))
    return f"{value}".lower()


def key_of(cell: SweepCell) -> Key:
    """Return the key of a run in the results file."""
    return words(load(**SMALL), cell.config), cell.chaos, cell.config.seed


def cells_in(study: Study, rates: LearningRates, seeds: Sequence[int]) -> list[SweepCell]:
    """Return the runs of a study, the first seed of all before the second; their first place is the variant's."""
    axes = [axis_of(key, values) for key, values in study.over.items()]
    cells = []
    for i, (label, variant) in enumerate(study.variants.items()):
        base = load(**SMALL).set(asked({**variant.settings, **rates.get(variant.rates, {})}))
        for cell in cells_of(base, {}, axes, seeds):
            cells.append(SweepCell((i, *cell.place), f"{label}, {cell.name}", cell.config, variant.chaos))
    return sorted(cells, key=lambda cell: cell.place[-1])


def table_of(study: Study, rates: LearningRates, seeds: Sequence[int], results: Results) -> xr.Dataset:
    """Return what is on file of a study, by ``variant``, conditions and ``seed``; NaN for the rest."""
    names = tuple(study.variants)
    axes = [SweepAxis("variant", names, names), *(axis_of(key, values) for key, values in study.over.items())]
    runs = {cell: (RunSpec("", "", ()), results.of(cell)) for cell in cells_in(study, rates, seeds)}
    return labelled(axes, seeds, runs).drop_vars("run")


def train(cells: Sequence[SweepCell], results: Results) -> None:
    """Train the runs that the file lacks, in their order.

    Raises
    ------
    KeyboardInterrupt
    """
    missing = {key_of(cell): cell for cell in cells if results.of(cell) is None}
    if missing and train_all(list(missing.values()), RUNS, keep=results.keep)[1]:
        raise KeyboardInterrupt


def tuned(results: Results, sides: Iterable[str] = TUNED, *, training: bool = False) -> LearningRates:
    """Return the best learning rates of some sides, first inner, then outer; train what that needs."""
    rates: dict[str, dict[str, float]] = {label: {} for label in sides}
    for key, values in GRID.items():
        open_ = [label for label in rates if key == "inner.rate" or not label.endswith(FIXED_OUTER)]
        study = Study({label: Variant(TUNED[label], label) for label in open_}, {key: values})
        if training:
            train(cells_in(study, rates, [TUNING_SEED]), results)
        losses = table_of(study, rates, [TUNING_SEED], results)["val_loss"].isel(seed=0).fillna(math.inf)
        for label in open_:
            rates[label][key] = values[int(np.argmin(losses.sel(variant=label).values))]
    return rates


def main() -> int:
    """Train what is missing, unless the word ``page`` is given, and write the page."""
    from docs.make.claims.study import Study as Claims
    from docs.make.claims.training import train_here
    from docs.make.findings import write_page
    from docs.make.neighbours.__main__ import main as train_neighbours
    from docs.make.staleness import train_missing

    results, training = Results(), sys.argv[1:] != ["page"]
    results.write()
    try:
        if training:
            train_here(Claims())
            train_neighbours()
        for study in STUDIES.values() if training else ():
            sides = dict.fromkeys(variant.rates for variant in study.variants.values())
            train(cells_in(study, tuned(results, sides, training=True), range(study.seeds)), results)
        if training:
            train_missing()
    except KeyboardInterrupt:
        print("interrupted; the same command goes on", file=sys.stderr)
        return 130
    finally:
        write_page(results)
    return 0


if __name__ == "__main__":
    sys.exit(main())
