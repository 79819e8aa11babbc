"""A sweep evaluates at equal tokens, judges a fault as its what-if does, and names a guard that took part."""

import numpy as np
import pytest

import workbench as wb
from workbench.sweeps.planning import plan_sweep
from workbench.sweeps.run_cache import specify_runs

KILL = [{"kind": "kill", "learner": 1, "at_s": 0.5, "down_s": 2}]
SMALL = {"learners": 3, "fragments": 1, "sync_interval": 4, "overlap": 1, "rounds": 10, "merge": "mean"}
SGD = {"optimizer": "sgd", "learning_rate": 0.02, "lr_schedule": "constant", "max_grad_norm": 0}


def line():
    def loss(params, batch):
        return ((batch[0] @ params["w"] - batch[1]) ** 2).mean()

    return lambda key: {"w": np.zeros(4, np.float32)}, loss


def sites(seed, learner, n):
    """Learner 2 honestly has much larger targets."""
    x = np.random.default_rng([0 if learner < 0 else seed, learner + 1, n]).standard_normal((32, 4), np.float32)
    return x, {-1: 30, 2: 90}.get(learner, 1) * x.sum(1)


@pytest.mark.parametrize(
    ("settings", "intervals"),
    [
        ({"merge": ["rda", "mean"]}, [50, 50]),
        ({"sync_interval": [12, 48]}, [48, 12]),
        ({"sync_interval": [24, 36]}, [48, 32]),
        ({"sync_interval": [12, 1200]}, [100, 1]),
        ({"sync_interval": [13, 17, 19]}, [50, 38, 34]),
        ({"fragments": [2, 4]}, [25, 50]),
        ({"learners": [2, 8]}, [48, 12]),
        ({"method": ["decoupled", "diloco", "data_parallel"]}, [48, 4, 48]),
        ({"eval_every": [5, 50]}, [None, None]),
    ],
)
def test_all_configurations_plan_equal_tokens_between_evaluations(settings, intervals):
    assert [cell.eval_every for cell in plan_sweep(settings, seeds=1, preset="tiny-4").cells] == intervals


def test_a_further_value_keeps_the_cached_runs(tmp_path):
    cells = [plan_sweep({"sync_interval": values}, seeds=1, preset="lab-4").cells[0] for values in ([12], [12, 4])]
    before, after = specify_runs(cells, tmp_path).values()
    assert (before.folder, before.inputs) == (after.folder, after.inputs)


@pytest.mark.usefixtures("one_worker")
def test_trained_arms_against_what_ifs_and_an_effect(tmp_path):
    arms = {"base": {}, "kill": {"faults": KILL}, "guard": {"guard_norm": 10}, "rare": {"sync_interval": 8}}
    common = {"model": line, "data": sites, "inner": SGD, "guard_norm": 0, "eval_every": 2, "eval_batches": 1}
    results = wb.sweep(arms=arms, seeds=1, out=tmp_path / "sweep", **SMALL, **common)
    base, _, guarded, rare = results["run"].values.ravel().tolist()

    tokens = [wb.open_tape(run).wb.efficiency()["tokens_processed"].values for run in (base, rare)]
    np.testing.assert_allclose(tokens[0][2:], tokens[1][1:6], atol=tokens[1][1] / 8)  # within a step

    answer = wb.verdict(results, between=("kill", "base"))
    what_if = wb.what_if(base, added=KILL, out=tmp_path / "killed")
    losses = results["val_loss"].squeeze()
    assert answer.difference == losses.sel(arm="kill") - losses.sel(arm="base")
    assert answer.difference == pytest.approx(wb.compare(base, what_if).differences["val_loss_last"][1], rel=0.1)
    assert dict(answer.finding.caveats).keys() == dict(what_if.finding.caveats).keys()
    assert answer.finding.tokens_saved == what_if.finding.tokens_saved == ()
    assert "guard_excluded" not in dict(answer.caveats)

    for result in (
        wb.verdict(results, between=("guard", "base")),
        wb.verdict([base, guarded]),
        wb.compare(base, guarded),
        wb.what_if(base, guard_norm=10, out=tmp_path / "guarded"),
        wb.effect(base, guard_norm=10, pairs=1, horizon=6),
    ):
        text = dict(result.caveats)["guard_excluded"]
        assert all(name in text for name in ("guard_norm", "quarantine_after", "L2")) and "L1" not in text
