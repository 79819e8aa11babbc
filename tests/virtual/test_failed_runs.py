"""Every run ends: one that can never merge again has diverged or stalled, and one that can is left alone."""

from pathlib import Path
from typing import Any

import pytest

from workbench.analysis.run_summary import facts
from workbench.cli.main import main
from workbench.config import RunConfig, to_toml
from workbench.replay.exact import replay
from workbench.replay.machines import rerun_machines
from workbench.virtual.results import RunFailed
from workbench.virtual.train import train_virtual

TOO_FAST = {"inner.learning_rate": 1000.0, "inner.lr_schedule": "constant"}
WARMS_UP = {"inner.learning_rate": 100.0}


@pytest.fixture
def config(tmp_path: Path) -> RunConfig:
    text = tmp_path / "text.txt"
    text.write_text("one two three four five six seven " * 900, encoding="utf-8")
    return RunConfig(learners=2, rounds=60, sync_interval=4, fragments=2, overlap=1, eval_batches=1).set(
        model={"layers": 1, "width": 16, "heads": 2, "kv_heads": 1, "mlp": 32, "context": 16},
        data={"source": "path", "path": str(text)},
        inner={"batch": 2},
    )


@pytest.mark.parametrize(
    "changes",
    [
        TOO_FAST,
        WARMS_UP | {"guard_nonfinite": False, "guard_norm": 0},
        WARMS_UP | {"quarantine_after": 0},
    ],
    ids=str,
)
def test_too_high_a_learning_rate_diverges(config: RunConfig, tmp_path: Path, changes: dict[str, Any]) -> None:
    with pytest.raises(RunFailed) as failure:
        train_virtual(config.set(changes), tmp_path / "run")
    run = failure.value.run
    assert failure.value.outcome == facts(run.tape)["state_reason"] == "diverged"
    assert run.virtual_s < 12, "sooner than a healthy run ends"
    assert rerun_machines(run.path).equal


def test_a_diverged_run_exits_with_1_and_replays(config: RunConfig, tmp_path: Path) -> None:
    file = tmp_path / "run.toml"
    out = tmp_path / "run"
    file.write_text(to_toml(config.set(TOO_FAST)), encoding="utf-8")
    assert main(["train", "--clock", "virtual", "--config", str(file), "--out", str(out)]) == 1
    assert replay(out).bit_exact


@pytest.mark.parametrize("fault", [{"kind": "kill", "down_s": 0}, {"kind": "cut", "for_s": 0}], ids=str)
def test_a_quorum_that_is_lost_for_good_stalls(config: RunConfig, tmp_path: Path, fault: dict[str, Any]) -> None:
    with pytest.raises(RunFailed) as failure:
        train_virtual(
            config.set(method="diloco", quorum=config.learners),
            tmp_path / "run",
            [{**fault, "learner": 1, "at_merge": 3}],
        )
    assert (failure.value.outcome, failure.value.run.merges) == ("stalled", 3)


@pytest.mark.parametrize(
    "fault",
    [{"kind": "kill", "down_s": 200}, {"kind": "slow", "factor": 1500, "for_s": 1}, {"kind": "nan", "count": 6}],
    ids=str,
)
def test_a_long_outage_that_ends_is_waited_for(config: RunConfig, tmp_path: Path, fault: dict[str, Any]) -> None:
    config = config.set(quorum=2, rounds=14, lead=None if fault["kind"] == "nan" else 4)
    assert train_virtual(config, tmp_path / "run", [{**fault, "learner": 1, "at_merge": 3}]).merges == 14
