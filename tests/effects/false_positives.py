"""The table of false-positive rates in docs/results/what-if-errors.md: ``python -m tests.effects.false_positives``.

Each row is printed when it is complete. Name sources to measure only those.
"""

import argparse
import itertools
import logging
import tempfile
from collections import Counter
from pathlib import Path

import pytest

import workbench as wb
from tests.effects.null_questions import SALTS, SOURCES, train_side
from tests.one_worker import use_one_worker

PAIRS = 3
GROUPS = 15
"""Groups of `PAIRS` seeds. Each gives six verdicts and six effects."""
COLUMNS = ("effect", "verdict")


def claims_saving(curves):
    return any(curve.ratio_low > 1 or curve.ratio_high < 1 for curve in curves)


def count_winners(source, group, folder):
    """Ask about every two salts in one group of seeds, and count the questions and their winners by column."""
    seeds = range(group * PAIRS, (group + 1) * PAIRS)
    runs = {salt: [train_side(source, folder, seed=seed, salt=salt) for seed in seeds] for salt in SALTS}
    counts = Counter()
    for number, (first, second) in enumerate(itertools.combinations(SALTS, 2)):
        verdict = wb.verdict(wb.open_runs([*runs[first], *runs[second]]), key=source.salt_key.partition(".")[0])
        effect = wb.effect(
            runs[first][number % PAIRS], {source.salt_key: second}, pairs=PAIRS, progress=lambda *_: None
        )
        # An answer without an interval could name no winner, and would flatter the rate.
        assert verdict.low < verdict.high, verdict
        assert effect.interval[1] < effect.interval[2], effect
        counts["questions"] += 1
        counts["effect"] += effect.verdict in ("better", "worse")
        counts["verdict"] += verdict.better is not None
        for column, curves in (("effect", effect.tokens_saved), ("verdict", verdict.finding.tokens_saved)):
            counts[column, "ratios"] += bool(curves)
            counts[column, "savings"] += claims_saving(curves)
    return counts


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sources", nargs="*", default=list(SOURCES), help=", ".join(SOURCES))
    parser.add_argument("--groups", type=int, default=GROUPS)
    arguments = parser.parse_args()
    logging.disable(logging.WARNING)
    use_one_worker(pytest.MonkeyPatch())
    print("| source | questions |", " | ".join(COLUMNS), "|")
    for name in arguments.sources:
        counts = Counter()
        for group in range(arguments.groups):
            with tempfile.TemporaryDirectory() as folder:
                counts.update(count_winners(SOURCES[name], group, Path(folder)))
        rates = [f"{100 * counts[column] / counts['questions']:.1f} %" for column in COLUMNS]
        print(f"| {name} | {counts['questions']} |", " | ".join(rates), "|")
        for column in COLUMNS:
            print(
                f"  {column}: {counts[column, 'savings']} of {counts[column, 'ratios']} token ratios exclude 1",
                flush=True,
            )


if __name__ == "__main__":
    main()
