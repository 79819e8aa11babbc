from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.analysis.compare.test_comparison import imported, run
from tests.analysis.runs import CONFIG
from tests.importers.dialects import events
from tests.messages import assert_mentions
from workbench.cli.main import main

RunJson = Callable[..., dict[str, Any]]


@pytest.fixture(scope="module")
def runs(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    folder = tmp_path_factory.mktemp("runs")
    changed = CONFIG.set(quorum=2)
    return [
        str(run(folder / "a", 2.0)),
        str(run(folder / "b", 2.5, changed, digest=5)),
        str(
            run(
                folder / "c",
                2.7,
                changed.set(seed=9),
                digest=6,
                parent={"run_id": "a", "event": 7, "class": "schedule"},
            )
        ),
    ]


def test_json_has_the_first_divergence(runs: list[str], run_json: RunJson) -> None:
    report = run_json("compare", *runs[:2], "--reach", "3.0")
    assert report["first_divergence"]["event"] == 7 and report["first_divergence"]["column"] == "digest"
    assert report["settings"] == {"quorum": [1, 2]} and report["reached"][0]["brackets"]["merges"] == [[1, 2], [1, 2]]
    assert report["curves"]["tokens_processed"] == [0, 10, 20]
    assert run_json("compare", runs[0], runs[0])["first_divergence"] is None


def test_the_page_shows_settings_divergence_and_losses(runs: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["compare", *runs, "--axis", "merges", "--reach", "2.6"]) == 0
    stdout = " ".join(capsys.readouterr().out.split())
    assert "differ A B C quorum 1 2 2 seed 0 0 9" in stdout
    assert_mentions(stdout, "divergence of B from A", "merge by merge", "2.500 s", "1 merge", "syncer merged")
    assert_mentions(stdout, "what-if (schedule)", "A from event 7")
    assert "start of training" in stdout
    assert "last [nats/byte] 2.0000 2.5000 (+0.5000) 2.7000 (+0.7000)" in stdout
    assert "(the same)" in stdout
    assert "95% t-interval" in stdout and "BC (n = 2)" in stdout and "not reached" in stdout
    assert "2 2.0000 2.5000 (+0.5000) 2.7000 (+0.7000)" in stdout


def test_an_import_says_what_is_unknown(
    runs: list[str], tmp_path: Path, run_json: RunJson, capsys: pytest.CaptureFixture[str]
) -> None:
    theirs = str(imported(tmp_path / "theirs", events()))
    assert main(["compare", runs[0], theirs]) == 0
    stdout = " ".join(capsys.readouterr().out.split())
    assert_mentions(stdout, "B are unknown", "imported")
    assert "differ A B" not in stdout
    assert_mentions(stdout, "first divergence", "B from A is unknown", "import")
    report = run_json("compare", runs[0], theirs)
    assert (report["first_divergence"], report["settings_unknown"]) == (None, [1])


def test_compare_refuses_invalid_arguments(runs: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    for words, parts in (
        ([runs[0]], ["two runs"]),
        (9 * runs, ["27 runs", "2 to 26"]),
        ([runs[0], "no/such"], ["no/such", "no tape"]),
        ([*runs, "--reach", "low"], ["--reach low", "--reach 2.0,1.8"]),
        ([*runs, "--axis", "steps"], ["invalid choice: 'steps'"]),
    ):
        assert main(["compare", *words]) == 2
        assert_mentions(capsys.readouterr().err, *parts)
