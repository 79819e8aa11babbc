"""The paper's studies by name: what the user's model, data and script replace, and what is refused."""

from pathlib import Path

import pytest

import workbench as wb
from workbench.cli.main import main
from workbench.config.length.conversions import step_tokens
from workbench.sweeps.paper.catalog import STUDIES
from workbench.sweeps.paper.corpus import SYMBOLS, tokenize, write_corpus
from workbench.sweeps.planning import plan_sweep
from workbench.sweeps.spec import spec_toml

SCRIPT = ["python", "train.py"]


@pytest.mark.parametrize("study", STUDIES)
def test_a_study_takes_a_preset_and_its_stored_file_plans_the_same(study, tmp_path):
    plan = plan_sweep(study, preset="lab-4", seeds=2)
    preset = wb.preset("lab-4")
    assert {(cell.config.model, cell.config.data.source, cell.config.inner.learning_rate) for cell in plan.cells} == {
        (preset.model, preset.data.source, preset.inner.learning_rate)
    }
    (tmp_path / "sweep.toml").write_text(spec_toml(plan.spec), encoding="utf-8")
    stored = plan_sweep(tmp_path / "sweep.toml")
    assert (stored.cells, stored.searches, stored.spec.arms) == (plan.cells, plan.searches, plan.spec.arms)
    assert len(plan.searches) == len(plan.spec.arms) and stored.spec.question


def test_a_corpus_or_a_kind_of_model_keeps_the_other_sizes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("text.txt").write_text("text", encoding="utf-8")
    cells = plan_sweep("paper/parity", data="text.txt", model="moe", seeds=1).cells
    assert {(c.config.model.kind, c.config.model.width, c.config.model.vocab) for c in cells} == {("moe", 64, 256)}
    assert {(cell.config.data.path, step_tokens(cell.config)) for cell in cells} == {(str(tmp_path / "text.txt"), 4096)}


def test_a_script_keeps_its_length_and_its_learning_rate():
    plan = plan_sweep("paper/codecs", script=SCRIPT, seeds=1)
    assert {(cell.conditions.total_steps, cell.config.inner.learning_rate) for cell in plan.cells} == {(0, 1.0)}
    assert {tuple(search.start) for search in plan.searches.values()} == {("outer_learning_rate",)}
    assert plan_sweep("paper/codecs", script=SCRIPT, total_steps=48).cells[0].config.rounds == 16


def test_every_arm_that_a_script_cannot_run_is_named():
    with pytest.raises(wb.ConfigError) as refusal:
        plan_sweep("paper/parity", script=SCRIPT)
    assert [line.partition(":")[0] for line in str(refusal.value).splitlines()[:2]] == [
        "arm = M = 2",
        "arm = data parallel",
    ]
    assert plan_sweep("paper/parity", script=SCRIPT, arms=["M = 8"]).axes[0].labels == ("M = 8",)


def test_waiting_for_all_follows_the_number_of_learners():
    cells = plan_sweep("paper/grace", learners=2, slow=[1.22], seeds=1).cells
    assert [cell.config.quorum for cell in cells] == [1, 1, 2]


@pytest.mark.parametrize(
    ("words", "named"),
    [
        (["paper/failure"], STUDIES),
        (["paper/grace", "--arm", "none"], ["no grace", "wait for all"]),
        (["paper/grace", "--set", "learners=4"], ["virtual.slow"]),
        (["paper/codecs", "--set", "codec=int8"], ["codec", "bf16"]),
        (["paper/codecs", "--set", "total_steps=many"], ["total_steps"]),
        (["paper/codecs", "--set", "cluster=papr"], ["llama3"]),
        (["paper/codecs", "--data", "missing.txt"], ["missing.txt"]),
        (["paper/codecs"], ["dict-gcide", "--data"]),
    ],
)
def test_the_command_refuses_before_anything_trains(words, named, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("workbench.sweeps.plan.DICTIONARY", tmp_path / "missing.dict.dz")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    assert main(["sweep", *words]) == 2
    error = capsys.readouterr().err
    assert [word for word in named if word not in error] == [] and not Path("runs").exists()


def test_markup_is_dropped_and_other_characters_are_one_space():
    tokens = tokenize("Abbey \\Ab\"bey\\, n. [OF. abaie.]\n  1. A monk's house;")
    assert "".join(SYMBOLS[token] for token in tokens) == "abbey , n. . a monk's house;"


@pytest.mark.parametrize("content", [b"no gzip", b"\x1f\x8b\x08" + bytes(7) + b"\x03" + bytes(9)])
def test_another_dictionary_is_refused(content, tmp_path):
    (tmp_path / "gcide.dict.dz").write_bytes(content)
    with pytest.raises(wb.ConfigError):
        write_corpus(tmp_path / "gcide.dict.dz", tmp_path / "corpus")
    assert not (tmp_path / "corpus").exists()
