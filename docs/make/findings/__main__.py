"""Write docs/results/findings.md anew. What the stored results lack is trained first."""

import argparse
import sys
from pathlib import Path

import workbench as wb
from docs.make.findings.async_toy import study as async_toy
from docs.make.findings.design import STUDIES
from docs.make.findings.many_learners import study as many_learners
from docs.make.findings.page import publish, write_page
from docs.make.findings.results import Results
from docs.make.findings.scaling import study as scaling
from docs.make.findings.sides import Side
from docs.make.findings.store import RESULTS
from docs.make.findings.training import retrain, train, train_again

COMPARED = ("val_loss", "tokens", "merges")
NAMES = (*STUDIES, async_toy.NAME, scaling.NAME, many_learners.NAME)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m docs.make.findings", description=__doc__)
    parser.add_argument("studies", nargs="*", metavar="STUDY", help=f"of {', '.join(NAMES)}; default: all")
    parser.add_argument("--results", type=Path, default=RESULTS, help="another file, to train everything again")
    parser.add_argument("--out", type=Path, default=Path("runs/findings"), help="folder of the runs")
    parser.add_argument("--on", choices=("ray",), default="", help="train on a Ray cluster")
    parser.add_argument("--check", metavar="NAME", nargs="+", help="train the first seed of these configurations again")
    parser.add_argument("--retrain", action="store_true", help="replace stored runs, but keep their hyperparameters")
    return parser


def _check(results: Results, side: Side, out: Path, on: str) -> bool:
    """Print a stored run beside the same run of today; return whether their digits are equal."""
    stored = results.stored(side)[0]
    again = train_again(results, side, out, on)
    print(f"{side.name}: " + ", ".join(f"{name} {stored[name]} -> {again.get(name)}" for name in COMPARED))
    return all(stored[name] == again.get(name) for name in COMPARED)


def main(argv: list[str] | None = None) -> int:
    parser = _parser()
    arguments = parser.parse_args(argv)
    if unknown := [name for name in arguments.studies if name not in NAMES]:
        parser.error(f"unknown study {unknown[0]!r}; allowed: {', '.join(NAMES)}")
    results = Results(arguments.results, arguments.on)
    sides = {side.name: side for name in arguments.studies or STUDIES for side in STUDIES.get(name, ())}
    if unknown := [name for name in arguments.check or () if name not in sides or not results.stored(sides[name])]:
        parser.error(f"{arguments.results} has no configuration {unknown[0]!r}")
    try:
        if arguments.check:
            are_equal = [_check(results, sides[name], arguments.out, arguments.on) for name in arguments.check]
            return 0 if all(are_equal) else 1
        for name in arguments.studies or NAMES:
            if name == async_toy.NAME:
                async_toy.train(results.path, arguments.out, arguments.retrain)
                continue
            if name == scaling.NAME:
                scaling.train(results.path, arguments.out, arguments.on, arguments.retrain)
                continue
            if name == many_learners.NAME:
                many_learners.train(results.path, arguments.out, arguments.on, arguments.retrain)
                continue
            if arguments.retrain:
                retrain(results, STUDIES[name], arguments.out, arguments.on)
            train(results, STUDIES[name], arguments.out, arguments.on)
    except wb.ConfigError as error:
        parser.error(str(error))
    except KeyboardInterrupt:
        print("interrupted; the same command goes on", file=sys.stderr)
        return 130
    if arguments.results == RESULTS:
        publish(results)
    else:
        write_page(results, arguments.results.with_suffix(".md"), arguments.results.parent)
    return 0


if __name__ == "__main__":
    sys.exit(main())
