"""Every method, merge rule, weight, outer optimiser and codec: lost, resumed, replayed, with the same bits."""

from pathlib import Path
from typing import Any

import pytest

from tests.replay.runs import config_of, live, replayed
from workbench.config import InnerConfig
from workbench.config.methods import METHODS
from workbench.config.registry import members
from workbench.protocol.records import DECLINED, Kind

SLOTS = {"merge": "aggregators", "codec": "codecs", "outer": "outer", "weights": "weights"}
NAMES = {key: list(members(folder)) for key, folder in SLOTS.items()}
ROWS = [{key: names[i % len(names)] for key, names in NAMES.items()} for i in range(max(map(len, NAMES.values())))]
"""Parts of each run; together they hold all."""


@pytest.mark.parametrize("parts", ROWS, ids=lambda parts: "-".join(parts.values()))
def test_a_lost_run_goes_on_as_if_nothing_had_been_and_replays(
    parts: dict[str, str], corpus_path: Path, tmp_path: Path
) -> None:
    keys: dict[str, Any] = {"rounds": 16, "lead": 0, "quorum": 3, "overlap": 1, "recovery": "peer", **parts}
    config = config_of(corpus_path, inner=InnerConfig("muon", batch_size=2, warmup_steps=5, learning_rate=1e-2), **keys)
    whole = live(config)
    broken = live(config, checkpoints=tmp_path, wanted=[0.95], losses=[(1.3, 0.2, True)])
    assert sum(r.kind == Kind.RESTORED and not r.process for r in broken.records) == 1
    assert broken.digest == whole.digest
    report = replayed(broken)
    assert report.bit_exact and report.final_digest == whole.digest, report.first_difference


@pytest.mark.parametrize("method", METHODS)
def test_a_method_goes_on_after_a_loss_and_replays(method: str, corpus_path: Path, tmp_path: Path) -> None:
    config = config_of(corpus_path, rounds=32).set(method=method)
    broken = live(config, checkpoints=tmp_path, wanted=[0.95], losses=[(2.4, 0.2, True)])
    merges = {(r.fragment, r.version) for r in broken.records if r.kind == Kind.MERGED}
    declined = {r.round for r in broken.records if r.reason == DECLINED}
    assert len(merges) == config.rounds if not declined else 1 < len(merges) < config.rounds
    assert any(r.kind == Kind.RESTORED for r in broken.records)
    report = replayed(broken)
    assert report.bit_exact, report.first_difference
