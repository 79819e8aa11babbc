from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.replay.runs import config_of as small_config
from tests.replay.runs import live, replayed
from tests.virtual.worlds import SECOND, config_of, of_kind, world_of
from workbench.analysis.metrics import ledger
from workbench.analysis.tables import tables_of_records
from workbench.cli.main import main
from workbench.config import ConfigError, RunConfig
from workbench.config.methods import NO_LIMIT, planned_merges
from workbench.faults.kinds import Fault
from workbench.protocol.records import Kind
from workbench.replay.exact import replay
from workbench.replay.machines import rerun_machines
from workbench.tape import open_tape
from workbench.virtual.resume import resume_virtual
from workbench.virtual.train import train_virtual
from workbench.virtual.world import World

CONFIG = config_of({"start_s": 0.2}, learners=3, rounds=80, period=6, fragments=6, overlap=2)
KILLED = (Fault("kill_syncer", 3 * SECOND, for_ns=SECOND // 2),)


def ended(config: RunConfig, faults: tuple[Fault, ...] = ()) -> World:
    world = world_of(config, faults)
    world.run(until_ns=200 * SECOND)
    assert not world.failed
    return world


@pytest.mark.parametrize("faults", [(), KILLED])
def test_a_run_ends_once_its_tokens_are_processed(faults: tuple[Fault, ...]) -> None:
    """Steps have 512 tokens; those under way while the learners hear of the end go beyond, one each at most."""
    world = ended(CONFIG.ending_at(tokens=100_000), faults)
    tokens = sum(r.tokens for r in of_kind(world, Kind.STEP_ENDED))
    assert world.finished == "tokens" and 100_000 <= tokens <= 100_000 + 2 * 3 * 512


@pytest.mark.parametrize("faults", [(), KILLED])
def test_a_run_ends_when_its_seconds_are_over(faults: tuple[Fault, ...]) -> None:
    world = ended(CONFIG.ending_at(seconds=7.5), faults)
    [began] = of_kind(world, Kind.ROUNDS_BEGAN)
    [over] = of_kind(world, Kind.RUN_ENDED)
    assert over.reason == "seconds" and 7.5 <= (over.time_ns - began.time_ns) / SECOND < 8.0


def test_the_first_limit_counts() -> None:
    assert ended(CONFIG.set({"until.tokens": 10**9, "until.seconds": 1e6}, rounds=10)).finished == "rounds"
    assert ended(CONFIG.ending_at(tokens=1e9, seconds=2)).finished == "seconds"


def test_a_budget_plans_the_learning_rate_and_the_merges() -> None:
    config = RunConfig(learners=4, rounds=200, period=12, fragments=6)
    tokens = config.ending_at(tokens=4 * 8 * 64 * 120)
    assert (tokens.inner.horizon, tokens.rounds, planned_merges(tokens)) == (120, NO_LIMIT, 60)
    seconds = config.ending_at(seconds=60)
    assert (seconds.inner.horizon, planned_merges(seconds)) == (400, 200)
    assert config.ending_at(loss=2.0).rounds == planned_merges(config.ending_at(loss=2.0)) == 200
    with pytest.raises(ConfigError, match="eval_every"):
        config.set(eval_every=0).ending_at(loss=2.0)


@pytest.mark.parametrize("wrong", ["tokens", "tokens=0", "steps=5", "loss=nan", "seconds=-1"])
def test_a_wrong_budget_is_refused(wrong: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["train", "--until", wrong]) == 2
    assert "tokens=1e6, seconds=60 or loss=2.0" in capsys.readouterr().err


def test_a_run_that_ends_at_a_loss_replays_and_has_nothing_to_go_on_with(tmp_path: Path) -> None:
    text = tmp_path / "counting.bin"
    text.write_bytes(np.arange(20_000, dtype=np.int64).astype(np.uint8).tobytes())
    config = small_config(text, rounds=200, eval_every=4).ending_at(loss=5.2)
    run = train_virtual(config, tmp_path / "run")
    tape = open_tape(run.path)
    losses = tape.wb.validation_curve()["loss"].values
    assert losses[-1] <= 5.2 < losses[:-1].min() and 4 <= run.merges < 200
    assert replay(tape).bit_exact and rerun_machines(run.path).equal
    with pytest.raises(ConfigError, match="budget"):
        resume_virtual(run.path)


def test_a_resumed_run_ends_at_the_same_budget_and_what_it_rolled_back_does_not_count(tmp_path: Path) -> None:
    """Everything is lost at 1.5 s; the run resumes at a checkpoint of 1 s, which may have a learner a step further."""
    text = tmp_path / "counting.bin"
    text.write_bytes(np.arange(20_000, dtype=np.int64).astype(np.uint8).tobytes())
    config = small_config(text, eval_every=0).ending_at(tokens=3000)
    run = live(config, snapshots=tmp_path / "snapshots", wanted=[1.0], losses=[(1.5, 0.5, True)])
    [over] = [r for r in run.records if r.kind == Kind.RUN_ENDED]
    shares = ledger.ledger_of(tables_of_records(run.records)).totals()
    kept = shares["tokens_processed"] - shares["tokens_rolled_back"]
    assert over.reason == "tokens" and shares["tokens_rolled_back"] > 0 and 3000 <= kept <= 3000 + 3 * 3 * 32
    assert replayed(run).bit_exact
