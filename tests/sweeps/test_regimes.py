"""The caveats of several regimes say each clause once."""

import pickle
from types import SimpleNamespace

from workbench.reporting.caveat import Caveat, join_caveats
from workbench.sweeps.regimes import Regime, gather_caveats


def gather_text(**caveat_by_regime):
    regimes = [
        Regime(label=name, name=name, finding=SimpleNamespace(caveats=join_caveats([caveat])), cells=[])
        for name, caveat in caveat_by_regime.items()
    ]
    (caveat,) = gather_caveats(regimes)
    return caveat.text


def test_shared_advice_is_given_once_and_last():
    text = gather_text(
        calm=Caveat.from_clauses("grid_edge", "0.1 is at the edge", "widen the grid"),
        stormy=Caveat.from_clauses("grid_edge", "0.4 is at the edge", "widen the grid"),
    )
    assert text.count("widen the grid") == 1 and text.endswith("); widen the grid")


def test_a_semicolon_in_a_name_does_not_end_a_clause():
    text = gather_text(
        calm=Caveat("failed_seeds", "rda; fast failed"), stormy=Caveat("failed_seeds", "rda; slow failed")
    )
    assert "rda; fast failed" in text and "rda; slow failed" in text


def test_a_caveat_of_clauses_is_a_pair_that_can_be_pickled():
    caveat = pickle.loads(pickle.dumps(Caveat.from_clauses("untuned", "flaw", "remedy")))
    assert caveat == ("untuned", "flaw; remedy")
    assert caveat.clauses == ("flaw", "remedy")
