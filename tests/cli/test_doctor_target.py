"""``workbench doctor --target``."""

import json

import jax
import pytest

from workbench.accelerator_cost import gpu_compile
from workbench.accelerator_cost.gpu_facts import GPUS
from workbench.accelerator_cost.step_estimate import TARGETS
from workbench.cli import doctor_target
from workbench.cli.main import main
from workbench.host.accelerators import INSTALL


def ask(capsys, *words):
    code = main(["doctor", "--json", "--target", *words])
    return code, json.loads(capsys.readouterr().out)


def test_llama_1b_fits_a_v6e_and_gets_a_range_of_utilisation(capsys):
    code, report = ask(capsys, "v6e")
    estimate = report["estimate"]
    assert (code, report["ok"], estimate["attention"], estimate["fits_with"]) == (0, True, "splash", {})
    assert estimate["utilisation_range"] == pytest.approx([0.40, 0.60], abs=0.01)
    assert estimate["utilisation"] == estimate["utilisation_range"][1] and estimate["seconds"]["kernels"] > 0.3
    assert 16 * 2**30 < estimate["memory_bytes"] < estimate["limit_bytes"]  # twice the params, and Adam's moments


def test_a_model_that_does_not_fit_gets_the_settings_with_which_it_does(capsys, monkeypatch):
    monkeypatch.setitem(TARGETS, "v5e", TARGETS["v5e"]._replace(memory=2.8e9))
    words = ["v5e", "--set", "model.layers=1", "--set", "model.seq_len=100", "--set", "model.vocab=64000"]
    code, report = ask(capsys, *words)
    assert (code, report["ok"], report["estimate"]["attention"]) == (1, False, "xla")
    assert "inner.mesh" in report["estimate"]["fits_with"]
    checks = {check["name"]: check for check in report["checks"]}
    assert "model.seq_len" in checks["attention"]["note"]
    assert "chips for each learner" in checks["memory of a chip"]["note"]
    assert not {"step", "MFU"} & checks.keys()
    assert ask(capsys, *words, *checks["memory of a chip"]["type_this"].split())[0] == 0


def test_the_mesh_gives_the_chips(capsys):
    code, report = ask(capsys, "v6e", "--preset", "tiny-4", "--set", "model.layers=1", "--mesh", "data=2")
    assert (code, report["estimate"]["chips"]) == (0, 2)


def test_a_tight_fit_and_a_setting_without_effect_are_warnings(capsys, monkeypatch):
    words = ["v6e", "--preset", "tiny-4", "--set", "model.layers=1", "--set", "model.remat_policy=keep_matmuls"]
    needed = ask(capsys, *words)[1]["estimate"]["memory_bytes"]
    monkeypatch.setitem(TARGETS, "v6e", TARGETS["v6e"]._replace(memory=1.01 * needed))
    code, report = ask(capsys, *words)
    checks = {check["name"]: check for check in report["checks"]}
    assert code == 0
    assert "barely fits" in checks["memory of a chip"]["note"] and "MiB" in checks["memory of a chip"]["value"]
    assert "model.remat_policy has no effect" in checks["setting"]["note"]
    assert "estimated" in checks["step"]["value"] and "estimated" in checks["MFU"]["value"]


@pytest.fixture
def compiler(monkeypatch):
    """Stand in for the plugin, with a step that takes 4 GB and 3 GB for each sequence of a micro-batch."""

    def compile_step(config, gpu):
        memory = (4 + 3 * config.inner.batch_size) * 10**9
        return gpu_compile.CompiledStep(gpu_compile.kernel_on(config, gpu), 10**9, memory)

    monkeypatch.setattr(doctor_target, "has_plugin", lambda platform: True)
    monkeypatch.setattr(gpu_compile, "compile_step", compile_step)
    monkeypatch.setattr(gpu_compile, "_absent_devices", lambda config, gpu: jax.devices()[:1])


def test_a_gpu_gets_the_compilers_figure_and_the_learners_that_fit(capsys, compiler):
    code, report = ask(capsys, "h100", "--preset", "llama-150m")
    figures = report["estimate"]
    assert (code, figures["attention"], figures["memory_bytes"], figures["learners_that_fit"]) == (0, "cudnn", 28e9, 2)
    assert figures["limit_bytes"] == 0.75 * GPUS["h100"].memory
    assert "15.9 GB" in next(check["value"] for check in report["checks"] if check["name"] == "sharing")


def test_a_t4_says_that_it_falls_back_and_gets_settings_that_fit(capsys, compiler):
    words = ["t4", "--preset", "llama-150m", "--set", "model.layers=1"]
    code, report = ask(capsys, *words)
    checks = {check["name"]: check for check in report["checks"]}
    assert (code, report["estimate"]["fits_with"]) == (
        1,
        {"inner.batch_size": 2, "inner.gradient_accumulation_steps": 16},
    )
    assert checks["attention"]["value"] == "plain" and "7.5" in checks["attention"]["note"]
    assert ask(capsys, *words, *checks["memory of a GPU"]["type_this"].split())[0] == 0


def test_a_step_that_does_not_compile_is_broken(capsys, compiler, monkeypatch):
    def refuse(config, gpu):
        raise jax.errors.JaxRuntimeError("UNIMPLEMENTED: an operation")

    monkeypatch.setattr(gpu_compile, "compile_step", refuse)
    code, report = ask(capsys, "a100")
    assert code == 1 and "UNIMPLEMENTED" in report["checks"][-1]["note"]


def test_a_missing_plugin_gives_its_command_and_an_unknown_target_the_known_ones(capsys, monkeypatch):
    monkeypatch.setattr(doctor_target, "has_plugin", lambda platform: False)
    for target, expected in (("t4", [INSTALL["cuda"]]), ("v100", [*GPUS, *TARGETS])):
        assert main(["doctor", "--target", target]) == 2
        message = " ".join(capsys.readouterr().err.split())
        assert all(word in message for word in expected)


@pytest.mark.parametrize(
    "words",
    [["--set", "model.attention=cudnn"], ["--set", "model.attention=splash"], ["--mesh", "data=3"]],
)
def test_a_gpu_refuses_what_its_learner_would(words, compiler):
    assert main(["doctor", "--target", "t4", *words]) == 2


@pytest.mark.parametrize(
    "words",
    [
        ["--target", "v9"],
        ["--target", "v6e", "--selftest"],
        ["--target", "v6e", "--set", "model.kind=moe"],
        ["--target", "v6e", "--set", "model.attention=cudnn"],
        ["--set", "learners=2"],
    ],
)
def test_bad_input_is_refused(words):
    assert main(["doctor", *words]) == 2
