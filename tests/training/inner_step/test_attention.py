"""The kernel is chosen where a learner runs, recorded, and named by a replay on another device."""

import logging

import pytest

import workbench as wb
from tests.training.test_custom_models import DECODER, config_of
from workbench.config import ConfigError
from workbench.config.attention import DeviceFacts
from workbench.datasets import open_text
from workbench.engine.learner.process import compiled_arithmetic, identity
from workbench.models import flash_attention
from workbench.training import validation
from workbench.training.devices import environment
from workbench.training.inner_step import attention, step
from workbench.training.programs import new_program

TPU = "TPU v6 lite"
MODEL = DECODER | {"layers": 1, "heads": 1, "head_dim": 64, "context": 128}
SHORT = {"rounds": 2, "fragments": 1, "sync_interval": 1, "overlap": 0, "eval_every": 0, "inner.batch_size": 1}


def forget_kernels():
    step._build_train_step.cache_clear()
    validation._shared_loss.cache_clear()


@pytest.fixture
def on_a_tpu(monkeypatch):
    """Let this process take its CPU for a TPU, until the result is undone."""
    monkeypatch.setattr(attention, "device_here", lambda: DeviceFacts(TPU))
    monkeypatch.setattr(environment, "_device_kind", lambda: TPU)
    monkeypatch.setattr(flash_attention, "INTERPRET", True)
    yield monkeypatch
    forget_kernels()


@pytest.mark.slow
def test_a_run_replays_with_its_kernel_and_names_it_on_another_device(on_a_tpu, tmp_path):
    config = config_of(MODEL, **SHORT)
    run = wb.train_virtual(config, tmp_path / "run")
    assert run.tape.attrs["fingerprint"]["attention"] == identity(config, 0)["fingerprint"]["attention"] == "splash"
    there = wb.replay(run.tape).report
    assert there.bit_exact and not there.environment

    on_a_tpu.undo()
    forget_kernels()
    here = wb.replay(run.tape).report
    assert here.bit_exact is False and here.environment[0] == "attention kernel splash there, xla here"
    assert here.environment[0] in here.verdict


@pytest.mark.slow
def test_a_run_whose_shape_the_kernel_cannot_take_says_so_and_records_xla(on_a_tpu, tmp_path, caplog):
    config = config_of(DECODER, **SHORT)
    with caplog.at_level(logging.INFO, "workbench"):
        run = wb.train_virtual(config, tmp_path / "run")
    assert run.tape.attrs["fingerprint"]["attention"] == "xla"
    assert attention.kernel_note(config.model) in caplog.messages


@pytest.mark.slow
def test_a_run_in_bf16_on_an_old_gpu_says_that_it_falls_back_and_replays(on_a_tpu, tmp_path, caplog):
    on_a_tpu.setattr(attention, "device_here", lambda: DeviceFacts("Tesla T4", 7.5))
    on_a_tpu.setattr(environment, "_device_kind", lambda: "Tesla T4")
    config = config_of(DECODER | {"layers": 1, "dtype": "bf16"}, **SHORT)
    with caplog.at_level(logging.INFO, "workbench"):
        run = wb.train_virtual(config, tmp_path / "run")
    assert run.tape.attrs["fingerprint"]["attention"] == "plain"
    assert attention.kernel_note(config.model) in caplog.messages
    assert wb.replay(run.tape).report.bit_exact


@pytest.mark.parametrize("kernel", ["cudnn", "splash"])
def test_a_named_kernel_is_refused_by_a_learner_without_it_but_not_by_its_syncer_or_evaluator(kernel):
    config = config_of(DECODER | {"attention": kernel, "dtype": "bf16"})
    corpus = open_text(config.data)
    at_syncer, weights = new_program(config, corpus, learners=0)
    assert 5 < at_syncer.scores(weights).loss < 7
    for start in (lambda: new_program(config, corpus, learners=2), lambda: compiled_arithmetic(config, 0, corpus)):
        with pytest.raises(ConfigError) as refusal:
            start()
        assert refusal.value.key == "model.attention"
