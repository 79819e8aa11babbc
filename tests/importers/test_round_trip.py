"""A known history, logged in many styles, is imported as that history."""

import json
import random
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pandas as pd
import pytest

import workbench as wb
from workbench.analysis.reports import imported

PERIOD = 40
STEPS = 160
STEP_S = 2.0


@dataclass(frozen=True)
class Style:
    """Habits of a trainer's logging."""

    interval: int
    from_zero: bool
    tokens: str
    duration_per_line: bool
    split_lines: bool
    chatter: bool
    form: str

    @classmethod
    def draw(cls, rng: random.Random) -> Style:
        return cls(
            interval=rng.choice([1, 5, 10]),
            from_zero=rng.random() < 0.5,
            tokens=rng.choice(["of the step", "of the run", "of the process"]),
            duration_per_line=rng.random() < 0.5,
            split_lines=rng.random() < 0.5,
            chatter=rng.random() < 0.5,
            form=rng.choice(["jsonl", "nested", "json", "csv", "console"]),
        )


def rows_of(incarnations: list[range], batch: int, style: Style) -> list[dict[str, Any]]:
    rows: list[dict[str, Any]] = []
    now = 1.77e9
    for incarnation in incarnations:
        now += 30
        for made, step in enumerate(incarnation, 1):
            now += STEP_S
            if step % style.interval:
                continue
            counted = {"of the step": 1, "of the run": step, "of the process": made}[style.tokens]
            duration = STEP_S * (style.interval if style.duration_per_line else 1)
            values = {"loss": 4 - step / 128, "tokens": batch * counted, "step_time": duration}
            lines = [{name: value} for name, value in values.items()] if style.split_lines else [values]
            if step % PERIOD == 0:
                lines += [{"outer_step": step // PERIOD}, {"val_loss": 5 - step / 128}]
            if style.chatter:
                lines += [{"grad_norm": 1.5}, {"loss": values["loss"]}, {"step": step // 2, "saved_in": 3}]
            rows += [{"ts": now, "step": step - style.from_zero, **line} for line in lines]
    return rows


def text_of(rows: list[dict[str, Any]], form: str) -> str:
    if form == "json":
        return json.dumps({"log_history": rows}, indent=1)
    if form == "csv":
        return str(pd.DataFrame(rows).to_csv(index=False))
    if form == "console":
        return "".join(
            f"{datetime.fromtimestamp(row.pop('ts'), UTC):%F %T} | {' | '.join(f'{k}: {v}' for k, v in row.items())}\n"
            for row in rows
        )
    return "".join(json.dumps({"metrics": row} if form == "nested" else row) + "\n" for row in rows)


@pytest.mark.parametrize("seed", range(8))
def test_a_history_is_imported_back(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    style = Style.draw(rng)
    files = []
    expected = []
    tokens = Counter[str]()
    for replica in range(rng.randint(1, 3)):
        batch = rng.choice([512, 4096])
        checkpoint = rng.choice([40, 80, 120])
        lost = rng.choice([0, 20, 30])
        incarnations = (
            [range(1, checkpoint + lost + 1), range(checkpoint + 1, STEPS + 1)] if lost else [range(1, STEPS + 1)]
        )
        files.append(tmp_path / f"worker{replica}.log")
        files[-1].write_text(text_of(rows_of(incarnations, batch + replica, style), style.form), encoding="utf-8")
        expected.append((STEPS + lost, (STEPS + lost) * (batch + replica), len(incarnations), STEPS // PERIOD, PERIOD))
        tokens.update(tokens_merged=STEPS * (batch + replica), tokens_lost=lost * (batch + replica))
    tape = wb.open_tape(wb.import_logs(files, None, tmp_path / "run").path)
    names = ("steps", "tokens", "lives", "syncs", "steps_per_sync")
    assert [tuple(row[name] for name in names) for row in imported(tape)["learners"]] == expected, style
    assert {name: tape.wb.ledger()[name] for name in tokens} == dict(tokens), style
    assert tape.wb.goodput()["useful_s"].values == pytest.approx(STEPS * STEP_S), style
    assert Counter(tape["evals"]["loss"].values.tolist()) == {5 - n * PERIOD / 128: len(files) for n in (1, 2, 3, 4)}
