"""Means over seeds, paired differences, and the verdicts that their intervals allow."""

import functools
import math
from collections.abc import Iterable, Sequence
from statistics import fmean, median
from typing import NamedTuple

import numpy as np
import xarray as xr
from scipy import stats

import workbench as wb
from docs.make.findings.results import Results
from docs.make.findings.sides import PARITY, Side

TUNING_MARK = "†"


class Estimate(NamedTuple):
    """Mean over seeds and the half-width of its 95 % interval; NaN if a seed diverged."""

    mean: float
    half: float

    @classmethod
    def of(cls, by_seed: np.ndarray) -> Estimate:
        if np.isnan(by_seed).any():  # the surviving seeds are the lucky ones
            return cls(math.nan, math.nan)
        return cls(fmean(by_seed), float(stats.t.ppf(0.975, len(by_seed) - 1) * stats.sem(by_seed)))

    @property
    def sign(self) -> int:
        """1 or -1 if the interval excludes 0, else 0."""
        return int(np.sign(self.mean)) if abs(self.mean) > self.half else 0

    def __format__(self, spec: str) -> str:
        spec = spec if "f" in spec else f"{spec}.3f"
        return "diverged" if math.isnan(self.mean) else f"{self.mean:{spec}} ± {self.half:{spec.lstrip('+')}}"


class Gap(NamedTuple):
    """Loss of one side minus that of a reference, paired by seed, and the reference's loss [nat].

    ``is_within_tuning`` says that the side which is behind might catch up with better hyperparameters.
    """

    difference: Estimate
    reference: float
    is_parity: bool
    is_within_tuning: bool = False

    @classmethod
    def of(
        cls, by_seed: np.ndarray, reference_by_seed: np.ndarray, tuning_errors: Sequence[float] = (math.nan, math.nan)
    ) -> Gap:
        """Return the verdict of the workbench on two sides' losses (seed,); it has no difference if a seed diverged."""
        variables = {
            "val_loss": (("arm", "seed"), [by_seed, reference_by_seed]),
            "tuning_error": ("arm", list(tuning_errors)),
        }
        sides = xr.Dataset(variables, {"arm": ["side", "reference"]})
        verdict = wb.verdict(sides, between=("side", "reference"), better="lower", margin=PARITY)
        mean = math.nan if any(verdict.failed) else verdict.difference
        return cls(
            difference=Estimate(mean, verdict.high - mean),
            reference=fmean(reference_by_seed),
            is_parity=bool(verdict.parity),
            is_within_tuning="within_tuning_error" in dict(verdict.caveats),
        )

    @property
    def largest_cost(self) -> float:
        """Upper end of the interval, as a share of the loss: the cost that the runs cannot rule out."""
        return (self.difference.mean + self.difference.half) / self.reference

    @property
    def relative(self) -> Estimate:
        """The difference as a share of the reference's loss."""
        return Estimate(self.difference.mean / self.reference, self.difference.half / self.reference)

    @property
    def verdict(self) -> str:
        word = {-1: "better", 0: "", 1: "worse"}[self.difference.sign]
        if self.is_within_tuning:
            word = ""
        if self.is_parity:
            return f"parity, slightly {word}" if word else "parity"
        return word or "inconclusive"

    def __format__(self, spec: str) -> str:
        """Return the difference, in bold if its interval excludes 0, or marked if tuning might explain that."""
        if self.is_within_tuning:
            return f"{self.difference:+}{TUNING_MARK}"
        return f"**{self.difference:+}**" if self.difference.sign else f"{self.difference:+}"


def losses(results: Results, side: Side) -> np.ndarray:
    """Return the validation losses (seed,) of a side, NaN where it diverged."""
    return np.array([result["val_loss"] or math.nan for result in results.of(side)])


def loss(results: Results, side: Side) -> Estimate:
    return Estimate.of(losses(results, side))


def gap(results: Results, side: Side, reference: Side) -> Gap:
    tuning_errors = [math.nan, math.nan]
    if results.best(side) != results.best(reference) and side.tuned and reference.tuned:
        tuning_errors = [tuning_error(results, side), tuning_error(results, reference)]
    return Gap.of(losses(results, side), losses(results, reference), tuning_errors)


def tuning_error(results: Results, side: Side) -> float:
    """Return the error of tuning of a side [nats]: that from its own trials, or else the typical one."""
    if math.isfinite(own := results.tuning_error(side)):
        return own
    return typical_tuning_error() * len(side.tuned)


@functools.cache
def typical_tuning_error() -> float:
    """Return the median error of tuning for each tuned key [nats], over the points of the shipped trends."""
    errors_by_key = []
    for name in ("learners", "size"):
        runs = wb.example_map(name).isel(seed=0)
        tuned_keys = sum(column.notnull() for key, column in runs.items() if str(key).startswith("tuned "))
        errors_by_key += (runs["tuning_error"] / tuned_keys).values.ravel().tolist()
    return median(errors_by_key)


def values_of(results: Results, side: Side, name: str) -> np.ndarray:
    """Return one of the stored numbers (seed,) of a side."""
    return np.array([result[name] for result in results.of(side)])


def mean_of(results: Results, side: Side, name: str) -> float:
    return fmean(values_of(results, side, name))


def token_share(results: Results, side: Side) -> float:
    """Return the tokens that a side trained on, over those of its steps if nothing fails or waits."""
    return mean_of(results, side, "tokens") / side.tokens


def megabytes(results: Results, side: Side) -> tuple[float, float]:
    """Return what learners and syncer sent in a whole run, as means over seeds [MB]."""
    up, down = np.mean([result["bytes"][-1] for result in results.of(side)], axis=0) / 1e6
    return float(up), float(down)


def tuned_values(results: Results, side: Side) -> str:
    """Return the hyperparameters of a side, learning rates first."""
    return ", ".join(f"{value:g}" for value in (results.best(side) or {}).values())


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in (head, ["---"] * len(head), *rows))


def percent(share: float, digits: int = 0) -> str:
    return f"{100 * share:.{digits}f} %"
