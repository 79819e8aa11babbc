"""A merge rule that fails at times leaves a run that finishes; every conclusion from that run says so."""

import re

import numpy as np
import pytest

import workbench as wb
from tests.replay.runs import config_of
from workbench.effects import idle_workers, workers


def failing_at_times(vectors, weights, state, ctx, *, every=5):
    if every and ctx.round % every == 0:
        raise ValueError("not in this round")
    return weights @ vectors


FRAME = re.escape(f'File "{__file__}", line {failing_at_times.__code__.co_firstlineno + 2}, in failing_at_times')


@pytest.fixture(scope="module", autouse=True)
def in_this_process():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(workers, "usable_cores", lambda: 1)
        yield
    idle_workers.close_idle_workers()


@pytest.fixture(scope="module")
def swept(tmp_path_factory):
    folder = tmp_path_factory.mktemp("failing")
    (folder / "counting.bin").write_bytes(np.arange(20_000).astype(np.uint8).tobytes())
    config = config_of(folder / "counting.bin", rounds=12, eval_every=6, merge=failing_at_times)
    for _source in ("worker", "cache"):
        with pytest.warns(wb.PartFailedWarning, match=FRAME) as warned:
            results = wb.sweep({"merge.every": [0, 5]}, config=config, seeds=1, out=folder / "sweep")
        assert len(warned) == 1
    return results


def codes(result):
    return [code for code, _ in result.caveats]


def first_codes(result):
    return [code for code, _ in result.finding.first_caveats][:2]


def test_a_sweep_and_its_folders_have_the_caveat(swept):
    sound, failing = swept["run"].values.ravel().tolist()
    assert swept["outcome"].values.ravel().tolist() == ["finished"] * 2
    for runs in (swept, wb.open_runs([sound, failing]), wb.open_runs([wb.open_tape(sound), wb.open_tape(failing)])):
        assert [bool(text) for text in runs["part_failures"].values.ravel()] == [False, True]
        assert codes(wb.verdict(runs)).count("part_failed") == 1
        assert first_codes(wb.verdict(runs)) == ["merges_skipped", "part_failed"]
    assert codes(wb.compare(sound, failing)).count("part_failed") == 1
    assert "part_failed" not in codes(wb.compare(sound, sound))


def test_a_failed_part_is_named_also_if_its_run_diverged(swept):
    diverged = swept.assign(outcome=swept["outcome"].where(swept["part_failures"] == "", "diverged"))
    assert "part_failed" in codes(wb.verdict(diverged))


def test_a_what_if_and_an_effect_have_the_caveat(swept, tmp_path):
    sound = swept["run"].values.ravel()[0]
    with pytest.warns(wb.PartFailedWarning, match=FRAME):
        answer = wb.what_if(sound, {"merge.every": 5}, from_round=3, out=tmp_path / "child")
    assert first_codes(answer) == ["merges_skipped", "part_failed"]
    for _source in ("worker", "store"):
        with pytest.warns(wb.PartFailedWarning, match=FRAME) as warned:
            effect = wb.effect(sound, {"merge.every": 5}, from_round=3, pairs=2, horizon=6)
        assert len(warned) == 1
        assert first_codes(effect) == ["merges_skipped", "part_failed"]
