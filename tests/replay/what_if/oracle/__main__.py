"""Print the errors of what-ifs against fresh runs. For virtual runs the exit code is 1 if they miss their bound."""

import argparse
import os
import sys
import tempfile
from pathlib import Path
from statistics import median

import tests.conftest  # noqa: F401  # paces real learners and caches compiled programs, as in a test
from tests.replay.what_if.oracle.pairs import draw_pairs
from tests.replay.what_if.oracle.real import STEP_S, check_real, train_parents
from tests.replay.what_if.oracle.virtual import FIGURES, TOLERANCE, VirtualOracle, meets_bound


def print_row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def report_virtual(corpus: Path, folder: Path, count: int, seed: int) -> bool:
    oracle = VirtualOracle(corpus, folder, seed)
    results = []
    print_row("change", "parent", *(f"{name} [%]" for name in FIGURES), "caveats")
    for pair in draw_pairs(count, seed):
        results.append(result := oracle.check(pair))
        errors = [f"{100 * error:+.1f}" for error in result.errors.values()] or ["refused"]
        print_row(f"{pair.subject} {pair.settings or ''}", pair.parent, *errors, ", ".join(result.assumed))
    for name in FIGURES:
        sizes = [100 * abs(result.errors[name]) for result in results if not result.is_flagged]
        print(f"{name} without a caveat: median {median(sizes):.1f} %, largest {max(sizes):.1f} %")
    print(f"within {TOLERANCE:.0%}: {sum(result.is_within for result in results)} of {count}")
    print(f"refused, or with a caveat: {sum(result.is_flagged for result in results)}")
    print(f"beyond it without a caveat: {sum(not (result.is_within or result.is_flagged) for result in results)}")
    print(f"the parent itself is beyond it: {sum(result.effect > TOLERANCE for result in results)}")
    return meets_bound(results)


def report_real(corpus: Path, folder: Path) -> None:
    os.environ["STEP_S"] = str(STEP_S)
    merged = train_parents(corpus, folder)
    spread = max(merged) / min(merged) - 1
    print(f"merged tokens of the parent's repetitions: {[round(tokens) for tokens in merged]}, {spread:.1%} apart")
    print_row("change", *(f"{name} (noise) [%]" for name in FIGURES), "the parent [%]", "caveats")
    for pair, result, noise in check_real(corpus, folder):
        errors = (f"{100 * result.errors[name]:+.1f} ({100 * abs(noise[name]):.1f})" for name in FIGURES)
        print_row(pair.subject, *errors, f"{100 * result.effect:.0f}", ", ".join(result.assumed))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pairs", type=int, default=100, help="number of virtual pairs")
    parser.add_argument("--seed", type=int, default=0, help="seed of the virtual pairs and of their runs")
    parser.add_argument("--real", action="store_true", help="five pairs on real processes instead")
    parser.add_argument("--out", type=Path, help="new folder in which parents and real runs are kept")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        folder = (arguments.out or Path(scratch, "runs")).resolve()
        folder.mkdir()
        corpus = folder / "counting.bin"
        corpus.write_bytes(bytes(range(256)) * 80)
        if arguments.real:
            report_real(corpus, folder)
            return 0
        return 0 if report_virtual(corpus, folder, arguments.pairs, arguments.seed) else 1


if __name__ == "__main__":
    sys.exit(main())
