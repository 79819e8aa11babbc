"""Plans for a whole stand-in host, without training: advice, evaluation, idle devices, and the CPU."""

import shlex

import pytest

from tests import fake_accelerators
from tests.engine.real_runs import tiny
from tests.messages import assert_mentions
from tests.training.devices.test_process_setup import host  # noqa: F401
from workbench.accelerator_cost.gpu_facts import GPUS
from workbench.accelerator_cost.step_estimate import TARGETS
from workbench.cli.doctor_host import DeviceHost, diagnose_host, diagnose_placement
from workbench.config import ConfigError, load, preset
from workbench.config.footprint import Work
from workbench.config.idle_settings import idle_in
from workbench.config.sizes import ModelSizes
from workbench.host import accelerators, claims
from workbench.host.claims import Claim, Holder, Tenant
from workbench.training.devices import room, scheduler
from workbench.training.devices.placement import (
    CPU_FALLBACK,
    available,
    can_learners_evaluate,
    evaluator_group,
    group_of,
    learner_devices,
    placement_line,
)
from workbench.training.devices.room import Demand, refuse_oversized
from workbench.training.devices.spare_devices import advise_on_evaluator, larger_runs
from workbench.training.devices.workload import Workload
from workbench.training.script.devices import device_counts, device_variables, displaces_evaluator

EXCLUSIVE = "Exclusive_Process"


@pytest.fixture
def machine(host, monkeypatch):  # noqa: F811
    monkeypatch.setattr(room, "total_memory", lambda: 1 << 50)
    return host


def numbers(group):
    return "".join(device.number for device in group)


@pytest.mark.parametrize(
    ("kind", "mode", "advice", "learners", "evaluator"),
    [
        ("cuda", "Default", "", list("0123"), "7"),
        ("cuda", EXCLUSIVE, "", list("0123"), "7"),
    ],
)
def test_the_plan_for_llama_1b_on_eight_devices(machine, kind, mode, advice, learners, evaluator):
    machine(kind, 8, compute_mode=mode)
    diagnostic, config = diagnose_placement(preset("llama-1b"))
    assert diagnostic.type_this == advice
    assert [numbers(group_of(config, learner)) for learner in range(config.learners)] == learners
    assert numbers(evaluator_group(config)) == evaluator
    assert can_learners_evaluate(config)
    refuse_oversized(Demand(config, Work.REAL))
    if evaluator:
        assert_mentions(scheduler.preview_run(config), "GPU 7", "GPU 4+5+6", "learners=8", "inner.mesh=data=2")


@pytest.mark.parametrize("target", [*GPUS, *TARGETS])
def test_advice_for_a_target_fits_a_host_of_it(machine, target):
    machine("cpu", 0)
    full = DeviceHost.for_target(target)
    config = tiny(6, quorum=6, **{"inner.batch_size": 8})
    remedy = full.fit_step(config, lambda changed: changed.inner.mesh == "data=4")
    assert remedy == {"inner.mesh": "data=4", "learners": full.devices // 4, "quorum": full.devices // 4}
    assert diagnose_host(config.set(remedy), full).note == ""
    assert diagnose_host(config.set({"inner.mesh": "data=4"}), full).type_this
    assert full.fit_step(config, lambda changed: changed.inner.mesh == "data=4,model=4") == {}


def test_advice_for_the_target_that_is_here_counts_its_devices(machine):
    machine("tpu", 4)
    assert [DeviceHost.for_target(target).devices for target in ("v5e", "v6e")] == [4, 8]


@pytest.mark.parametrize("kind", ["tpu", "cuda"])
@pytest.mark.parametrize(
    "settings", [{}, {"inner.mesh": "data=2"}, {"inner.batch_size": 3}, {"machine.devices": "0 1"}]
)
def test_advice_for_idle_devices_uses_more_of_them(machine, kind, settings):
    machine(kind, 8)
    config = tiny(2, **{"inner.batch_size": 4} | settings)
    taken = len(learner_devices(config))
    advice = list(larger_runs(config, available(config), taken))
    assert advice
    assert [len(learner_devices(config.set(changes))) for changes in advice] == [8] * len(advice)


@pytest.mark.parametrize(
    ("kind", "options"), [("tpu", {}), ("cuda", {"compute_mode": EXCLUSIVE}), ("cuda", {"plugin": False})]
)
def test_only_a_small_model_or_the_users_word_leaves_accelerators_idle(machine, monkeypatch, kind, options):
    machine(kind, 8, **options)
    large = preset("llama-1b").set({"inner.mesh": "data=4"})
    custom = Demand(tiny(9), Work.REAL, ModelSizes(params=10**6, frozen=10**8))
    for demand in (Demand(large, Work.REAL), custom):
        with pytest.raises(ConfigError) as refusal:
            refuse_oversized(demand)
        assert refusal.value.code == CPU_FALLBACK
    refuse_oversized(Demand(preset("llama-20m").set(learners=9), Work.REAL))
    refuse_oversized(Demand(large, Work.SYNCER))
    refuse_oversized(Demand(large, Work.REPLAY, is_recorded=True, on_accelerator=False))
    refuse_oversized(Demand(large.set({"machine.accelerator": "cpu"}), Work.REAL))
    monkeypatch.setenv("JAX_PLATFORMS", "cpu")
    refuse_oversized(Demand(large, Work.REAL))


def test_the_advice_for_too_large_a_mesh_does_not_lead_to_the_cpu(machine):
    machine("tpu", 4)
    with pytest.raises(ConfigError, match=r"--set inner\.mesh=data=4 --set learners=1"):
        placement_line(tiny(2, **{"inner.mesh": "data=8", "inner.batch_size": 8}))


@pytest.mark.parametrize(
    ("settings", "held", "chips"),
    [
        ({}, [], "7"),
        ({}, ["6", "7"], "5"),
        ({"inner.mesh": "data=2"}, [], "7"),
        ({"inner.mesh": "model=2", "model.kv_heads": 2}, ["7"], "45"),
        ({"machine.devices": "7 6"}, [], "5"),
        ({"learners": 8}, [], ""),
    ],
)
def test_the_evaluator_gets_the_last_vacant_chips(machine, settings, held, chips):
    machine("tpu", 8)
    assert numbers(evaluator_group(tiny(2).set(settings), held)) == chips


def test_a_scripts_evaluator_has_a_vacant_chip_until_a_learner_needs_it(machine):
    machine("tpu", 4)
    config = load(learners=2, script=["python", "train.py"])
    assert device_variables(config, device_counts(config), None)["TPU_VISIBLE_CHIPS"] == "3"
    assert [displaces_evaluator(config, learner) for learner in range(4)] == [False, False, False, True]
    assert list(larger_runs(config, available(config), taken=2)) == [{"learners": 3}]


@pytest.mark.parametrize(
    ("kind", "count", "learners", "evaluator"), [("cuda", 8, 2, "67"), ("cuda", 2, 2, "1"), ("tpu", 4, 4, "3")]
)
def test_the_advice_for_a_script_leaves_devices_for_its_evaluator(machine, kind, count, learners, evaluator):
    machine(kind, count, compute_mode=EXCLUSIVE)
    config = load(learners=learners, quorum=learners, script=["python", "train.py"])
    assert evaluator_group(config) == ()
    *words, devices = shlex.split(advise_on_evaluator(config))
    counts = {key: int(value) for key, value in (word.split("=") for word in words if "=" in word)}
    advised = config.set(counts | {"machine.devices": devices})
    assert numbers(evaluator_group(advised)) == evaluator
    assert idle_in(advised, "virtual") == []


def test_other_work_takes_an_evaluators_chip_once_that_is_given_up(machine, monkeypatch):
    machine("tpu", 2)
    claim = Claim(Holder(Tenant.EVALUATOR, "an evaluator", frozenset("1")))
    monkeypatch.setattr(claims.time, "sleep", lambda seconds: claim.release())
    assert "L1 on TPU chip 1" in scheduler.preview_run(tiny(2))
    assert claims.borrowed_devices() == set()


@pytest.mark.parametrize(("has_mps", "runs_per_gpu"), [(False, 1), (True, 4)])
def test_a_sweep_shares_an_exclusive_gpu_only_through_mps(machine, monkeypatch, tmp_path, has_mps, runs_per_gpu):
    monkeypatch.setenv("CUDA_MPS_PIPE_DIRECTORY", str(tmp_path / "mps"))
    if has_mps:
        fake_accelerators.write(tmp_path / "mps/control", "")
    machine("cuda", 2, compute_mode=EXCLUSIVE)
    monkeypatch.setattr(scheduler, "usable_cores", lambda: 16)
    monkeypatch.setattr(scheduler, "unclaimed_memory", lambda *_: 1 << 50)
    workload = Workload(tiny(2), Work.VIRTUAL, device_limit=60 * 10**9)
    placement = scheduler.place([workload], Tenant.POOL, "a sweep", tasks=16)
    placement.release()
    assert accelerators.are_exclusive(placement.devices) != has_mps
    assert placement.workers == 2 * runs_per_gpu
