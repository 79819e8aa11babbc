"""The complete search of the model checker: every order of events in its small worlds. A violation raises."""

from tests.benchmarks.rows import Row, at_least, holds
from tests.model_checking import search


def run() -> list[Row]:
    report = search.search()
    return [
        holds("the search is complete", report.complete),
        at_least("states that hold the invariants", report.states, 200_000),
        at_least("fair runs that reach their end", report.fair_runs, 10_000),
    ]
