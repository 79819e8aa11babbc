"""A stored side of the findings counts until one of its inputs changes."""

from copy import replace

import pytest

from docs.make.findings import design, results
from docs.make.findings.results import Results
from tests.stored_inputs import HITS, changes  # noqa: F401
from workbench.sweeps.paper import inputs

SIDE = design.stale(1)


@pytest.mark.parametrize(
    "name", [*HITS, "arithmetic", "library", "devices", "side", "study", "part", "data", "revision"]
)
def test_each_input_in_turn(changes, name, tmp_path, monkeypatch):  # noqa: F811
    path = tmp_path / "findings.json"
    Results(path).keep(SIDE, Results().runs(SIDE))
    study = inputs.study_spec(results.STUDY)
    patches = {
        "study": (inputs, "study_spec", lambda name: study._replace(fixed=study.fixed | {"sync_interval": 7})),
        "part": (results, "HOLD_BACK", changes.engine),
        "data": (inputs.corpus, "DIGEST", "other"),
        "revision": (inputs, "REVISION", inputs.REVISION + 1),
    }
    side = replace(SIDE, steps=7) if name == "side" else SIDE
    if name in patches:
        monkeypatch.setattr(*patches[name])
    elif name != "side":
        getattr(changes, name)()
    assert Results(path).has([side]) == (name in HITS)
    assert Results().has([side]) == (name not in ("side", *patches))
    Results(path).keep(side, Results(path).runs(side))
    assert Results(path).has([side]) and len(Results(path).sides) == (1 if name in HITS else 2)
