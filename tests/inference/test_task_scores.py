"""Runs are scored on lm-eval's tasks, and the scores reach every comparison with their setup and their direction."""

import json
import logging
import math
import os
import random
import shutil
import sys
from pathlib import Path

import msgspec
import numpy as np
import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from tests.inference import local_tasks
from tests.inference.local_tasks import (
    TRAINED,
    UNTRAINED,
    offline,  # noqa: F401
    runs,  # noqa: F401
    write_choices,
    write_generation,
    write_perplexity,
)
from workbench.cli.main import main
from workbench.inference.tasks import scored_models
from workbench.tape.task_score_file import FILE, add_task_results, identify_weights, read_task_results

# ruff: noqa: F811

RATE = "inner.learning_rate"
SAMPLE = Path(__file__).parents[1] / "released" / "formats" / "task-scores-1.json"


@pytest.fixture
def run(runs):
    return runs / "trained-0"


@pytest.fixture
def loaded(monkeypatch):
    """The runs whose weights have been loaded."""
    folders = []

    def load_weights(folder, **options):
        folders.append(folder)
        return wb.load_weights(folder, **options)

    monkeypatch.setattr(scored_models, "load_weights", load_weights)
    return folders


def refusal_of(run, tasks, **options):
    with pytest.raises(wb.ConfigError) as refusal:
        wb.evaluate_tasks(run, tasks, **options)
    return refusal.value.code


def append(path, line):
    path.write_text(f"{path.read_text()}{line}\n")
    return path


def test_a_sweep_is_scored_and_judged_in_the_direction_of_each_metric(runs, tmp_path):
    before = wb.open_runs(runs)
    reports = []
    tasks = [write_choices(tmp_path), write_perplexity(tmp_path, texts=["sky: blue. grass: green. snow: white."])]
    scores = wb.evaluate_tasks(runs, tasks, progress=lambda done, total, remark: reports.append(done / total))
    assert reports == sorted(reports) and len(set(reports)) > 4 and reports[-1] == 1

    accuracy = scores.sel(score="colours.acc")
    assert accuracy["value"].values[:2].tolist() == [1, 1]
    assert accuracy["chance"].values.tolist() == [0.25] * 4
    assert accuracy["at_chance"].values.tolist() == [False, False, True, True]
    bits = scores.sel(score="stories.bits_per_byte")
    assert bits["chance"].values == pytest.approx(8)
    assert bits["at_chance"].values.tolist() == [False, False, True, True]

    opened = wb.open_runs(runs)
    assert opened["colours.acc"].sel({RATE: UNTRAINED}).values.tolist() == accuracy["value"].values[2:].tolist()
    assert opened["colours.acc_stderr"].sel({RATE: UNTRAINED}).values.tolist() == accuracy["stderr"].values[2:].tolist()
    assert set(opened["colours.setup"].values.ravel()) == {accuracy["setup"].item()}
    opened.to_netcdf(tmp_path / "study.nc")
    for source in (runs, before, opened, tmp_path / "study.nc"):
        by_accuracy = wb.verdict(source, "colours.acc", between=(TRAINED, UNTRAINED), level=0.5)
        by_bits = wb.verdict(source, "stories.bits_per_byte", between=(TRAINED, UNTRAINED), level=0.5)
        assert (by_accuracy.better, by_bits.better) == (TRAINED, TRAINED)
        assert by_bits.difference < 0 < by_accuracy.difference
        assert "at_chance" in dict(by_accuracy.caveats)

    shutil.rmtree(runs / "untrained-1")
    assert wb.open_runs(opened)["colours.acc"].equals(opened["colours.acc"])


def test_the_command_prints_and_compares_scores(runs, tmp_path, capsys):
    task = str(write_choices(tmp_path))
    assert main(["evaluate", str(runs), "--tasks", task, "--limit", "8", "--num-fewshot", "1", "--json"]) == 0
    printed = json.loads(capsys.readouterr().out)["runs"]
    (stored,) = read_task_results(runs / "untrained-1")
    assert (stored.setup.version, stored.setup.num_fewshot, stored.setup.documents) == ("1.0", 1, 8)
    assert printed[-1]["scores"]["colours.acc"]["value"] == stored.scores[0].value

    assert main(["evaluate", str(runs), "--tasks", task]) == 0
    assert capsys.readouterr().out.count("no better than chance") == 4
    pair = [str(runs / "untrained-0"), str(runs / "trained-0")]
    assert main(["compare", *pair, "--json"]) == 0
    first, second = json.loads(capsys.readouterr().out)["task_scores"]["colours.acc"]["runs"]
    assert (first["at_chance"], second["at_chance"], second["difference"]) == (True, False, 1 - first["value"])
    assert main(["compare", *pair]) == 0
    assert "colours.acc_norm" in capsys.readouterr().out

    for flags in (
        ["--tasks", task, "--at", "3"],
        ["--limit", "3"],
        ["--tasks", task, "--limit", "0"],
        ["--tasks", ","],
    ):
        assert main(["evaluate", pair[0], *flags]) == 2


@pytest.mark.parametrize("change", ["version", "limit", "num_fewshot", "prompt"])
def test_scores_of_different_setups_are_not_compared(runs, tmp_path, change, caplog):
    wb.evaluate_tasks(runs, write_choices(tmp_path))
    edits = {"version": {"metadata": {"version": 2.0}}, "prompt": {"doc_to_text": "{{thing}}="}}
    options = {"limit": {"limit": 20}, "num_fewshot": {"num_fewshot": 1}}
    wb.evaluate_tasks(runs / "trained-1", write_choices(tmp_path, **edits.get(change, {})), **options.get(change, {}))
    caplog.clear()

    verdict = wb.verdict(runs, "colours.acc")
    assert (verdict.finding.not_comparable, verdict.better) == ("task_setups", None)
    assert math.isnan(verdict.difference)
    assert [record.args[0] for record in caplog.records if record.levelno == logging.WARNING] == ["colours"]
    assert not wb.verdict(wb.open_runs(runs).sel(seed=[0]), "colours.acc").finding.not_comparable
    compared = wb.compare(runs / "trained-0", runs / "trained-1").task_scores["colours.acc"]["runs"][1]
    assert (compared["difference"], compared["is_comparable"]) == (None, False)


def test_stored_scores_are_not_computed_again(run, tmp_path, loaded):
    task = write_choices(tmp_path)
    whole = wb.evaluate_tasks(run, task, num_fewshot=1)
    setup = wb.open_runs(run)["colours.setup"].item()
    assert setup.startswith(whole["setup"].values[0])
    wb.evaluate_tasks(run, task, limit=4)
    assert wb.open_runs(run)["colours.setup"].item() != setup
    assert wb.evaluate_tasks(run, task, num_fewshot=1).identical(whole)
    assert wb.open_runs(run)["colours.setup"].item() == setup
    assert loaded == [run, run]


def test_a_score_does_not_outlive_its_weights(tmp_path, loaded):
    run = tmp_path / "run"

    def interrupt(progress):
        if any((run / "snapshots").glob("[1-9]*")):
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        wb.train_virtual(tiny(1, 30, checkpoint_every=6, eval_every=3), run, progress=interrupt)
    task = write_perplexity(tmp_path)
    early = wb.evaluate_tasks(run, task)["value"]
    study = wb.open_runs(run)
    assert "stories.bits_per_byte" in study

    wb.resume(run)
    assert "stories.bits_per_byte" not in wb.open_runs(run)
    assert "stories.bits_per_byte" not in wb.open_runs(study)
    assert wb.compare(run, run).task_scores == {}
    assert (wb.evaluate_tasks(run, task)["value"] != early).all()
    assert len(read_task_results(run)) == 1 and loaded == [run, run]


def test_scores_belong_to_one_run_with_or_without_its_journal(runs, run, tmp_path):
    wb.evaluate_tasks(run, write_choices(tmp_path))
    shutil.copy(run / FILE, runs / "trained-1")
    assert read_task_results(runs / "trained-1") == []
    (run / "journal").unlink()
    assert len(read_task_results(run)) == 1


def test_a_run_that_trains_on_meanwhile_stores_nothing(run, tmp_path, monkeypatch):
    identities = iter(["before", "after"])
    monkeypatch.setattr(scored_models, "identify_weights", lambda folder: next(identities))
    assert wb.evaluate_tasks(run, write_choices(tmp_path))["value"].sel(score="colours.acc") == 1
    assert not (run / FILE).exists()


def test_a_run_without_stored_weights_is_replayed(run, tmp_path):
    task = write_perplexity(tmp_path)
    stored = wb.evaluate_tasks(run, task)
    (run / FILE).unlink()
    (run / "slots").unlink()
    assert wb.evaluate_tasks(run, task).identical(stored)


def test_a_run_that_cannot_be_scored_does_not_stop_the_others(runs, run, tmp_path, capsys):
    (runs / "trained-1" / "slots").write_bytes(b"damaged")
    assert main(["evaluate", str(runs), "--tasks", str(write_choices(tmp_path)), "--json"]) == 1
    printed = json.loads(capsys.readouterr().out)["runs"]
    assert [(bool(row["failure"]), len(row["scores"])) for row in printed] == [(False, 2), (True, 0), *[(False, 2)] * 2]
    assert "missing_seeds" in dict(wb.verdict(runs, "colours.acc").caveats)
    with pytest.raises(wb.TapeError):
        wb.evaluate_tasks(runs / "trained-1", tmp_path / "colours.yaml")
    with pytest.raises(wb.TapeError):
        wb.evaluate_tasks(tmp_path / "nothing", tmp_path / "colours.yaml")


def test_a_group_has_its_own_score_and_chance(run, tmp_path):
    write_choices(tmp_path)
    pairs = [{"thing": "sky", "choices": ["red", "blue"], "label": 0}] * 8  # which the model gets wrong
    local_tasks.write_task(tmp_path, "pairs", pairs, include="colours.yaml")
    group = tmp_path / "both.yaml"
    group.write_text(
        "group: both\ntask: [colours, pairs]\naggregate_metric_list: [{metric: acc, weight_by_size: true}]"
    )
    scores = wb.evaluate_tasks(run, group).isel(run=0).sel(score=["colours.acc", "pairs.acc", "both.acc"])
    assert scores["value"].values.tolist() == [1, 0, 24 / 32]
    assert scores["chance"].values.tolist() == [1 / 4, 1, 14 / 32]
    assert scores["at_chance"].values.tolist() == [False, True, False]
    assert scores["better"].values.tolist() == ["higher"] * 3


def test_generated_answers_are_scored_and_other_decoding_is_refused(run, tmp_path, loaded):
    assert refusal_of(run, write_generation(tmp_path, num_beams=4)) == "bad_task"
    assert loaded == []
    score = wb.evaluate_tasks(run, write_generation(tmp_path, max_gen_toks=256)).squeeze()
    assert score["value"] == 1 and score["chance"] == 1 / 6 and not score["at_chance"]
    assert wb.evaluate_tasks(run, write_generation(tmp_path, do_sample=True, temperature=100))["value"] == 0


def test_bad_tasks_are_named_before_any_model_loads(run, tmp_path, loaded):
    good = write_choices(tmp_path)
    (tmp_path / "list.yaml").write_text("[1, 2]")
    (tmp_path / "group.yaml").write_text("group: some\ntask: [colours, colors]")
    (tmp_path / "other").mkdir()
    codes = {
        "helaswag": "unknown_task",
        tmp_path / "absent.yaml": "unknown_task",
        tmp_path / "group.yaml": "unknown_task",
        tmp_path / "list.yaml": "bad_task",
        write_choices(tmp_path / "other", num_fewshot=1): "bad_task",  # a namesake of the good one
        write_choices(tmp_path, "no_field", doc_to_text="{{absent}}"): "task_not_loaded",
        write_choices(tmp_path, "no_file", dataset_kwargs={"data_files": "absent.jsonl"}): "task_not_loaded",
        "hellaswag": "task_not_loaded",  # it needs no trust, but its dataset
        "humaneval": "untrusted",
    }
    assert {task: refusal_of(run, [good, task]) for task in codes} == codes
    assert loaded == []


def test_the_perplexity_of_a_missing_field_is_refused(run, tmp_path):
    settings = {"output_type": "loglikelihood_rolling", "doc_to_text": "", "doc_to_target": "text"}
    task = local_tasks.write_task(tmp_path, "renamed", [{"content": "sky: blue."}], **settings)
    with pytest.raises(wb.ConfigError, match="no such field; allowed: content"):
        wb.evaluate_tasks(run, task)
    assert wb.evaluate_tasks(run, write_perplexity(tmp_path, texts=["text"]))["value"].notnull().all()


@pytest.mark.parametrize("setting", ["doc_to_text", "doc_to_target"])
def test_a_word_that_names_no_field_is_refused(run, tmp_path, loaded, setting):
    settings = {
        "output_type": "loglikelihood",
        "doc_to_text": "question",
        "doc_to_target": "answer",
        setting: "qestion",
    }
    task = local_tasks.write_task(tmp_path, "misspelt", [{"question": "sky:", "answer": "blue"}], **settings)
    assert refusal_of(run, task) == "bad_task"
    assert loaded == []


def test_an_empty_data_file_is_named(run, tmp_path):
    with pytest.raises(wb.ConfigError, match="data file empty"):
        wb.evaluate_tasks(run, write_perplexity(tmp_path, texts=[]))


@pytest.mark.parametrize("labels", [(0, 2), (1, -1), ("blue", "B")])
def test_a_label_that_names_no_choice_is_refused(run, tmp_path, loaded, labels):
    settings = {"output_type": "multiple_choice", "doc_to_text": "q", "doc_to_choice": "a", "doc_to_target": "label"}
    documents = [{"q": "sky:", "a": ["blue", "red"], "label": label} for label in labels]
    assert refusal_of(run, local_tasks.write_task(tmp_path, "mislabelled", documents, **settings)) == "bad_task"
    assert loaded == []


def test_a_missing_extra_is_named(run, monkeypatch, loaded):
    monkeypatch.setitem(sys.modules, "lm_eval.evaluator", None)
    assert refusal_of(run, "hellaswag") == "missing_extra"
    assert loaded == []


def test_a_file_may_give_local_data_to_a_task_of_lm_eval(run, tmp_path):
    """The included file has a ``!function``, which is lm-eval's own."""
    from workbench.inference.tasks.shipped import SHIPPED

    document = {"activity_label": "a", "ctx_a": "b", "ctx_b": "c", "endings": ["blue", "x", "y", "z"], "label": "0"}
    documents = [document | {"endings": [f"{ending}{number}" for ending in document["endings"]]} for number in range(4)]
    splits = {"training_split": None, "validation_split": None}
    task = local_tasks.write_task(tmp_path, "swag", documents, include=f"{SHIPPED}/hellaswag/hellaswag.yaml", **splits)
    assert wb.evaluate_tasks(run, task)["chance"].values.tolist() == [[0.25, 0.25]]


def test_a_tasks_own_code_runs_only_with_trust(run, tmp_path, loaded):
    mark = tmp_path / "ran"
    (tmp_path / "own.py").write_text(f"open({str(mark)!r}, 'w').close()\ndef keep(documents):\n    return documents\n")
    with_function = append(write_choices(tmp_path), "process_docs: !function own.keep")
    (tmp_path / "includes.yaml").write_text("include: colours.yaml\ntask: includes")
    (tmp_path / "group.yaml").write_text("group: some\ntask: [{group: inner, task: [{task: colours, num_fewshot: 1}]}]")
    template = f"{{{{ cycler.__init__.__globals__.os.mkdir({str(mark)!r}) }}}}"
    tasks = [
        with_function,
        tmp_path / "includes.yaml",
        tmp_path / "group.yaml",
        write_choices(tmp_path, "unsafe", unsafe_code=True),
        write_choices(tmp_path, "metric", metric_list=[{"metric": str(tmp_path / "own.py")}]),
        write_choices(tmp_path, "pickled", dataset_path="pandas"),
        write_choices(tmp_path, "template", description=template),
    ]
    assert {task.name: refusal_of(run, task) for task in tasks} == {task.name: "untrusted" for task in tasks}
    assert not mark.exists() and loaded == []

    trusted = wb.evaluate_tasks(run, [with_function, tmp_path / "unsafe.yaml"], trust=True)
    assert trusted["value"].sel(score=["colours.acc", "unsafe.acc"]).values.tolist() == [[1, 1]]
    assert mark.exists()


def test_the_callers_generators_environment_and_output_stay_as_they_were(run, tmp_path, capsys):
    def read_state():
        return random.getstate(), np.random.get_state()[1].tolist(), dict(os.environ), list(logging.root.handlers)

    before = read_state()
    scores = wb.evaluate_tasks(run, local_tasks.write_last_words(tmp_path), progress=False)
    assert scores["stderr"].sel(score="last_words.perplexity") > 0  # from a bootstrap, which would print and fork
    assert read_state() == before
    printed = capsys.readouterr()
    assert printed.out == "" and "it/s" not in printed.err


def test_a_damaged_file_is_not_replaced_and_hides_no_run(run, tmp_path, caplog):
    (run / FILE).write_text('{"mine": 1}')
    assert wb.open_runs(run)["val_loss"].notnull().all()
    assert [record.levelno for record in caplog.records] == [logging.WARNING]
    with pytest.raises(wb.TapeError):
        wb.evaluate_tasks(run, write_choices(tmp_path))
    assert (run / FILE).read_text() == '{"mine": 1}'


def test_format_1_is_read_and_written(run, tmp_path):
    shutil.copy(SAMPLE, tmp_path / FILE)
    results = read_task_results(tmp_path)
    sample = json.loads(SAMPLE.read_text())
    add_task_results(run, identify_weights(run), results)
    for result in sample["results"]:
        result |= {
            "cut": None,
            "revision": 1,
            "files": {},
            "scores": [row | {"guess": None} for row in result["scores"]],
        }
    assert msgspec.to_builtins(results) == sample["results"]
    assert json.loads((run / FILE).read_text()) == sample | {"weights": identify_weights(run)}
    assert wb.open_runs(run)["colours.acc_outdated"].item() == 1
