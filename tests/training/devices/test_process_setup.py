"""Devices, memory and flags of each kind of process, on stand-ins for hosts with accelerators."""

import os
import shlex
from functools import partial

import pytest

from tests import fake_accelerators
from tests.engine.real_runs import tiny
from tests.messages import assert_mentions
from workbench.cli import doctor
from workbench.config import ConfigError, load
from workbench.engine.launch import launch
from workbench.engine.processes.device_slots import DeviceSlots
from workbench.host import accelerators, claims
from workbench.supervisor.events import REMOVED, ManagedProcess
from workbench.training.devices import placement, process_setup
from workbench.training.devices.environment import DETERMINISTIC, PREALLOCATE, is_deterministic, package_version
from workbench.training.devices.placement import placement_line
from workbench.training.devices.process_setup import FRACTION, process_variables
from workbench.training.script.devices import device_counts, device_variables
from workbench.training.script.environment import script_environment
from workbench.utils import environ


@pytest.fixture
def host(monkeypatch, tmp_path):
    def make(kind, count, **options):
        fake_accelerators.make_host(tmp_path, kind, count, **options)
        for name in [name for name in os.environ if name.startswith(fake_accelerators.CLEARED)]:
            monkeypatch.delenv(name)
        monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
        monkeypatch.syspath_prepend(tmp_path)
        monkeypatch.setattr(accelerators, "SYSFS", tmp_path / "sys")
        monkeypatch.setattr(accelerators, "DEV", tmp_path / "dev")
        monkeypatch.setattr(claims, "gettempdir", lambda: tmp_path)
        forget()

    def forget():
        accelerators.installed.cache_clear()
        accelerators.why_unlisted.cache_clear()

    yield make
    placement.release_learner_claims()
    forget()


SELECTOR = {
    "cuda": ("CUDA_VISIBLE_DEVICES", "GPU-{}abc"),
    "mig": ("CUDA_VISIBLE_DEVICES", "MIG-{}abc"),
    "rocm": ("HIP_VISIBLE_DEVICES", "{}"),
    "tpu": ("TPU_VISIBLE_CHIPS", "{}"),
}
CPU = "cpu"
ALL = "all"


@pytest.mark.parametrize("kind", SELECTOR)
@pytest.mark.parametrize(
    ("role", "seat", "remote", "on_gpu", "on_tpu", "preallocates"),
    [
        ("learner", 0, False, 0, 0, True),
        ("learner", 2, False, 2, 2, True),
        ("learner", 3, False, 3, 3, True),  # added
        ("prepare", 0, False, 0, 0, True),
        ("evaluator", 0, False, 3, 3, False),
        ("syncer", 0, False, CPU, CPU, True),
        ("keeper", 0, False, CPU, CPU, True),
        ("learner", 6, True, 2, 2, False),
        ("prepare", 0, True, 3, CPU, False),
        ("evaluator", 0, True, 3, 3, False),
        ("virtual", 0, False, ALL, ALL, False),
        ("replay", 0, False, ALL, ALL, False),
    ],
)
def test_each_role_on_each_kind_of_device(host, kind, role, seat, remote, on_gpu, on_tpu, preallocates):
    host(kind, 4)
    given = process_variables(tiny(3), role, seat, remote=remote)
    device = on_tpu if kind == "tpu" else on_gpu
    selector, spelling = SELECTOR[kind]
    assert given["JAX_PLATFORMS"] == ("cpu" if device == CPU else f"{kind.replace('mig', 'cuda')},cpu")
    everything = "0,1,2,3" if kind == "tpu" else None
    assert given.get(selector) == {CPU: None, ALL: everything}.get(device, spelling.format(device))
    gpu = kind != "tpu" and device != CPU
    assert given.get("XLA_FLAGS") == (DETERMINISTIC if gpu else None)
    assert (given.get(PREALLOCATE), given.get(FRACTION)) == ("false" if gpu and not preallocates else None, None)


def test_on_a_host_without_accelerators_only_what_must_stay_on_the_cpu_gets_a_variable(host):
    host("cpu", 0)
    assert [process_variables(tiny(3), role) for role in ("learner", "virtual")] == [{}, {}]
    on_cpu = tiny(3).set({"machine.accelerator": "cpu"})
    assert process_variables(tiny(3), "syncer") == process_variables(on_cpu, "learner") == {"JAX_PLATFORMS": "cpu"}
    assert placement_line(tiny(3)) == ""
    assert "has no effect" in placement_line(tiny(3).set({"machine.devices": "0 1 2"}))


def test_the_cuda_plugin_is_not_started_on_a_host_without_a_gpu(host, monkeypatch):
    host("cuda", 0)
    monkeypatch.setattr(accelerators, "_nvidia_tool", lambda: None)
    assert process_variables(tiny(3), "learner") == {"JAX_PLATFORMS": "cpu"}
    assert placement_line(tiny(3)) == ""


def test_the_plugin_of_rocm_10_counts(host, tmp_path):
    fake_accelerators.write(tmp_path / "jax_rocm10_plugin" / "__init__.py", "")
    host("rocm", 1, plugin=False)
    assert process_variables(tiny(1), "learner")["JAX_PLATFORMS"] == "rocm,cpu"


def test_learners_split_the_memory_of_the_gpu_that_they_share(host):
    host("cuda", 2, memory="[N/A]")
    assert [process_variables(tiny(3), "learner", seat).get(FRACTION) for seat in range(3)] == ["0.375", None, "0.375"]
    added = process_variables(tiny(2), "learner", 2)
    assert (added["CUDA_VISIBLE_DEVICES"], added[PREALLOCATE]) == ("GPU-0abc", "false")
    listed = process_variables(tiny(4).set({"machine.devices": "1"}), "learner", 0, remote=True)
    assert listed["CUDA_VISIBLE_DEVICES"] == "GPU-1abc" and FRACTION not in listed
    assert placement_line(tiny(3)).startswith("L0 on GPU 0, L1 on GPU 1, L2 on GPU 0 (NVIDIA H100 80GB HBM3)")


def test_standalone_learners_take_vacant_gpus_first(host):
    host("cuda", 2)
    seen = [process_variables(tiny(8), "learner", m, remote=True)["CUDA_VISIBLE_DEVICES"] for m in (0, 2, 5)]
    assert seen == ["GPU-0abc", "GPU-1abc", "GPU-1abc"]


def test_a_mesh_gets_its_share_of_each_host(host):
    host("cuda", 2)
    config = tiny(1).set({"inner.mesh": "data=4", "inner.batch_size": 4, "machine.devices": "0,1"})
    assert process_variables(config, "learner", remote=True, hosts=2)["CUDA_VISIBLE_DEVICES"] == "GPU-0abc,GPU-1abc"


def test_tpu_chips_form_a_slice_for_each_learner(host):
    host("tpu", 4)
    given = process_variables(tiny(2).set({"inner.mesh": "data=2"}), "learner", 1)
    names = ("VISIBLE_CHIPS", "CHIPS_PER_PROCESS_BOUNDS", "PROCESS_BOUNDS", "PROCESS_PORT")
    assert [given[f"TPU_{name}"] for name in names] == ["2,3", "1,2,1", "1,1,1", "8478"]
    assert process_variables(tiny(5), "learner", 0) == {"JAX_PLATFORMS": "cpu"}
    assert "on the CPU" in placement_line(tiny(5)) and "learners=4" in placement_line(tiny(5))


@pytest.mark.parametrize("role", ["virtual", "replay"])
@pytest.mark.parametrize(
    ("chip", "visible", "chips", "bounds"),
    [("0x0063", None, "0,1,2,3", "2,2,1"), ("0x0083", None, "0,1,2,3", "4,1,1"), ("0x007c", "0,1,2", "0,1", "1,2,1")],
)
def test_one_process_for_all_learners_waits_for_no_other_host_of_a_slice(
    host, monkeypatch, role, chip, visible, chips, bounds
):
    host("tpu", 4, chip=chip)
    monkeypatch.setenv("TPU_HOST_BOUNDS", "2,2,1")
    if visible:
        monkeypatch.setenv("TPU_VISIBLE_CHIPS", visible)
    given = process_variables(tiny(), role)
    names = ("VISIBLE_CHIPS", "CHIPS_PER_HOST_BOUNDS", "HOST_BOUNDS", "PROCESS_BOUNDS")
    assert [given[f"TPU_{name}"] for name in names] == [chips, bounds, "1,1,1", "1,1,1"]
    monkeypatch.setenv("TPU_PROCESS_BOUNDS", "1,1,1")
    assert process_variables(tiny(), role) == {"JAX_PLATFORMS": "tpu,cpu"}


@pytest.mark.parametrize(
    ("variables", "is_refused"),
    [
        ({}, False),
        ({"TPU_WORKER_HOSTNAMES": "a,b"}, False),
        ({"TPU_WORKER_HOSTNAMES": "a,b,c,d"}, True),
        ({"TPU_HOST_BOUNDS": "2,2,1"}, True),
        ({"TPU_HOST_BOUNDS": "1,1,1"}, True),
        ({"TPU_HOST_BOUNDS": "1,1,1", "MEGASCALE_NUM_SLICES": "2"}, False),
        ({"TPU_HOST_BOUNDS": "2,2,1", "TPU_PROCESS_BOUNDS": "1,2,1"}, False),
        ({"TPU_HOST_BOUNDS": "2x2"}, False),
    ],
)
def test_a_learner_over_two_hosts_must_be_a_whole_slice(host, monkeypatch, variables, is_refused):
    host("tpu", 4)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    config = tiny(2).set({"inner.mesh": "data=8", "inner.batch_size": 8})
    if is_refused:
        with pytest.raises(ConfigError, match=next(iter(variables))):
            process_variables(config, "learner", remote=True, hosts=2)
    else:
        assert process_variables(config, "learner", remote=True, hosts=2) == {"JAX_PLATFORMS": "tpu,cpu"}


def test_an_added_learner_takes_the_chip_of_a_removed_one(host):
    host("tpu", 2)
    learners = [ManagedProcess("learner", f"L{m}", learner=m) for m in range(3)]
    seats = DeviceSlots(tiny(2), learners)
    assert not seats.has_room()
    learners[1].state = REMOVED
    assert seats.has_room() and seats.of(2) == 1 and not seats.has_room()


@pytest.mark.parametrize(
    ("kind", "own", "expected"),
    [
        ("cuda", {"CUDA_VISIBLE_DEVICES": "3,GPU-1"}, ["3", "GPU-1"]),
        ("cuda", {"CUDA_VISIBLE_DEVICES": "2,-1,0"}, ["2"]),
        ("cuda", {"CUDA_VISIBLE_DEVICES": ""}, []),
        ("cuda", {"CUDA_VISIBLE_DEVICES": "MIG-1111,MIG-2222"}, ["MIG-1111", "MIG-2222"]),
        ("cuda", {"JAX_PLATFORMS": "cpu"}, []),
        ("mig", {"CUDA_VISIBLE_DEVICES": "MIG-2abc"}, ["MIG-2abc"]),
        ("rocm", {"ROCR_VISIBLE_DEVICES": "2,3"}, ["0", "1"]),
        ("rocm", {"CUDA_VISIBLE_DEVICES": "2"}, ["2"]),
        ("tpu", {"TPU_VISIBLE_CHIPS": "2,3"}, ["2", "3"]),
    ],
)
def test_the_users_choice_of_devices_stays(host, monkeypatch, kind, own, expected):
    host(kind, 4)
    for name, value in own.items():
        monkeypatch.setenv(name, value)
    assert [device.id for device in accelerators.usable()] == expected


@pytest.mark.parametrize(
    ("kind", "own", "order"),
    [
        ("cuda", {}, "PCI_BUS_ID"),
        ("cuda", {"CUDA_DEVICE_ORDER": "FASTEST_FIRST"}, None),
        ("cuda", {"CUDA_VISIBLE_DEVICES": "1"}, None),  # another order would make it another GPU
        ("rocm", {}, None),
    ],
)
def test_a_process_that_sees_all_gpus_numbers_them_as_nvidia_smi_does(host, monkeypatch, kind, own, order):
    host(kind, 2)
    for name, value in own.items():
        monkeypatch.setenv(name, value)
    assert process_variables(tiny(2), "virtual").get("CUDA_DEVICE_ORDER") == order


@pytest.mark.parametrize(
    ("first_gpu", "own", "warns"),
    [
        ("Tesla T4", {"CUDA_VISIBLE_DEVICES": "1"}, True),
        ("Tesla T4", {"CUDA_VISIBLE_DEVICES": "1", "CUDA_DEVICE_ORDER": "PCI_BUS_ID"}, False),
        ("Tesla T4", {"CUDA_VISIBLE_DEVICES": "GPU-1abc"}, False),
        ("Tesla T4", {}, False),
        ("NVIDIA H100 80GB HBM3", {"CUDA_VISIBLE_DEVICES": "1"}, False),
    ],
)
def test_the_users_numbers_of_unequal_gpus_get_a_warning(host, monkeypatch, tmp_path, first_gpu, own, warns):
    host("cuda", 2)
    tool = tmp_path / "nvidia-smi"
    tool.write_text(tool.read_text().replace("GPU-0abc, NVIDIA H100 80GB HBM3", f"GPU-0abc, {first_gpu}"))
    for name, value in own.items():
        monkeypatch.setenv(name, value)
    assert ("CUDA_DEVICE_ORDER" in placement_line(tiny(1))) == warns
    assert any(finding.note for finding in doctor.check_hardware(tmp_path)) == warns


def test_the_users_flags_win_and_determinism_can_be_switched_off(host, monkeypatch):
    host("cuda", 1)
    assert "XLA_FLAGS" not in process_variables(tiny(2).set({"machine.deterministic": False}), "learner")
    monkeypatch.setenv("XLA_FLAGS", "--xla_gpu_autotune_level=2")
    assert process_variables(tiny(2), "learner")["XLA_FLAGS"] == f"--xla_gpu_autotune_level=2 {DETERMINISTIC}"
    monkeypatch.setenv("XLA_FLAGS", "--xla_gpu_deterministic_ops=false")
    monkeypatch.setenv("XLA_PYTHON_CLIENT_MEM_FRACTION", ".4")
    assert not {"XLA_FLAGS", FRACTION} & process_variables(tiny(2), "learner").keys()
    assert is_deterministic(DETERMINISTIC) and not is_deterministic(f"{DETERMINISTIC} {os.environ['XLA_FLAGS']}")


def test_a_replay_follows_the_learners_but_takes_no_path_from_a_tape(host):
    host("cuda", 1)
    flags = f"--xla_gpu_autotune_level=2 {DETERMINISTIC}"
    recorded = {"device_kind": "H100", "jaxlib": package_version("jaxlib"), "matmul_precision": "highest"}
    given = process_variables(tiny(), "replay", recorded=[recorded | {"xla_flags": f"--xla_dump_to=x {flags}"}])
    assert (given["XLA_FLAGS"], given["JAX_DEFAULT_MATMUL_PRECISION"]) == (flags, "highest")
    older = process_variables(tiny(), "replay", recorded=[recorded | {"xla_flags": flags, "jaxlib": "0.1"}])
    assert older["XLA_FLAGS"] == DETERMINISTIC
    assert process_variables(tiny(), "replay", recorded=[{"device_kind": "cpu"}]) == {"JAX_PLATFORMS": "cpu"}


def test_variables_of_an_earlier_call_are_not_taken_for_the_users(monkeypatch):
    monkeypatch.setattr(environ, "_overridden", {})
    monkeypatch.setenv("SOME_FLAGS", "own")
    environ.override({"SOME_FLAGS": "own ours"})
    environ.override({"SOME_FLAGS": "own more"})
    assert (os.environ["SOME_FLAGS"], environ.user_environment()["SOME_FLAGS"]) == ("own more", "own")


@pytest.mark.parametrize(
    ("kind", "options", "extra"),
    [("cuda", {}, "cuda12"), ("cuda", {"driver": "470.82"}, ""), ("tpu", {}, "tpu"), ("rocm", {}, "")],
)
def test_an_accelerator_without_its_plugin_is_named(host, kind, options, extra):
    host(kind, 1, plugin=False, **options)
    assert accelerators.missing_extra() == extra
    assert accelerators.INSTALL[kind] in placement_line(tiny())
    assert placement_line(tiny().set({"machine.accelerator": "cpu"})) == ""


@pytest.mark.parametrize(
    ("kind", "plugin", "version", "jax_extra", "own_extra"),
    [
        ("cuda", "jax_cuda12_plugin", "0.7.2", "cuda12", "cuda12"),
        ("cuda", "jax_cuda13_plugin", "99.0", "cuda13", "cuda13"),
        ("tpu", "libtpu", "0.0.21.1", "tpu", "tpu"),
    ],
)
def test_the_plugin_of_another_jax_is_named_with_its_extra(host, tmp_path, kind, plugin, version, jax_extra, own_extra):
    fake_accelerators.write_metadata(tmp_path, plugin, version)
    host(kind, 2, plugin=False)
    assert_mentions(placement_line(tiny(2)), version, f"jax[{jax_extra}]=={package_version('jax')}")
    assert placement_line(tiny(2).set({"machine.accelerator": "cpu"})) == ""
    assert accelerators.missing_extra() == own_extra
    (problem,) = (diagnostic for diagnostic in doctor.check_packages(tmp_path) if diagnostic.note)
    assert (problem.name, problem.value) == (plugin.replace("_", "-"), version)
    assert f"jax[{jax_extra}]" in problem.type_this


@pytest.mark.parametrize("kind", ["cuda", "tpu"])
def test_a_matching_plugin_needs_nothing(host, kind):
    host(kind, 2)
    assert placement.trouble_line(tiny(2)) == ""
    assert accelerators.missing_extra() == ""


@pytest.mark.parametrize(
    ("plugins", "gpus", "driver", "capability", "kept", "removed"),
    [
        ((12, 13), 1, "580.65.06", 9.0, 13, 12),
        ((12, 13), 0, "", 0.0, 13, 12),
        ((12, 13), 1, "570.86.15", 9.0, 12, 13),
        ((12, 13), 1, "580.65.06", 7.0, 12, 13),
        ((13,), 1, "570.86.15", 9.0, 12, 13),
    ],
    ids=["both", "login node", "old driver", "V100", "only the wrong one"],
)
def test_the_remedy_leaves_one_cuda_plugin(host, tmp_path, plugins, gpus, driver, capability, kept, removed):
    for cuda in plugins:
        for part in ("plugin", "pjrt"):
            fake_accelerators.write_metadata(tmp_path, f"jax_cuda{cuda}_{part}", package_version("jaxlib"))
        fake_accelerators.write_metadata(tmp_path, f"nvidia_nccl_cu{cuda}", f"2.{cuda}")
    host("cuda", gpus, plugin=False, driver=driver)
    tool = tmp_path / "nvidia-smi"
    answer = f"[ $1 = --query-gpu=compute_cap ] && exec echo {capability}"
    tool.write_text(tool.read_text().replace("\n", f"\n{answer}\n", 1))

    (problem,) = (diagnostic for diagnostic in doctor.check_packages(tmp_path) if diagnostic.note)
    uninstall, *repairs, install = map(shlex.split, problem.type_this.split(" && "))
    assert uninstall[-4:] == ["uninstall", "--yes", f"jax-cuda{removed}-plugin", f"jax-cuda{removed}-pjrt"]
    assert [words[-1] for words in repairs] == ([f"nvidia-nccl-cu{kept}==2.{kept}"] if kept in plugins else [])
    assert any(word.startswith(f"jax[cuda{kept}]") for word in install)
    assert accelerators.missing_extra() == ""
    assert (f"jax-cuda{removed}-plugin" in placement.trouble_line(tiny(1))) == bool(gpus)


@pytest.mark.parametrize(("driver", "extra"), [("580.65.06", "cuda13"), ("570.86.15", "cuda12")])
def test_a_first_plugin_takes_the_cuda_of_installed_libraries_if_the_driver_runs_it(host, tmp_path, driver, extra):
    fake_accelerators.write_metadata(tmp_path, "nvidia_cudnn_cu13", "9.19")
    host("cuda", 1, plugin=False, driver=driver)
    assert accelerators.missing_extra() == extra
    assert f"jax[{extra}]" in accelerators.why_unused()


def break_nvidia_smi(folder, monkeypatch, script):
    """Replace the host's ``nvidia-smi`` by a shell script; None removes it."""
    monkeypatch.setenv("PATH", str(folder))
    monkeypatch.setattr(accelerators, "NVIDIA_TOOL_FOLDERS", (str(folder / "off-path"),))
    if script is None:
        (folder / "nvidia-smi").unlink()
    else:
        (folder / "nvidia-smi").write_text(script)


def test_gpus_are_placed_although_nvidia_smi_is_off_the_path_and_complains(host, monkeypatch, tmp_path):
    host("cuda", 2)
    lost = "echo '2, [GPU is lost], [GPU is lost], [GPU is lost], 580.65.06'\nexit 15\n"
    break_nvidia_smi(tmp_path, monkeypatch, (tmp_path / "nvidia-smi").read_text() + lost)
    (tmp_path / "off-path").mkdir()
    (tmp_path / "nvidia-smi").rename(tmp_path / "off-path" / "nvidia-smi")
    assert [device.id for device in accelerators.usable()] == ["GPU-0abc", "GPU-1abc"]
    assert_mentions(placement_line(tiny(2)), "L1 on GPU 1", "exit code 15", "GPU is lost")


BROKEN_TOOLS = [
    (None, "PATH"),
    ("#!/bin/sh\necho 'Failed to initialize NVML: Unknown Error'; exit 255", "NVML"),
    ("#!/bin/sh\nexec /bin/sleep 60", "no answer"),
    ("no program", "cannot be started"),
]


@pytest.mark.parametrize(("script", "cause"), BROKEN_TOOLS)
def test_gpus_that_nvidia_smi_does_not_list_are_counted_by_their_nodes(host, monkeypatch, tmp_path, script, cause):
    host("cuda", 2)
    break_nvidia_smi(tmp_path, monkeypatch, script)
    if cause == "no answer":
        monkeypatch.setattr(accelerators, "QUERY_LIMIT_S", 0.05)
    for node in ("nvidia3", "nvidia6", "nvidiactl", "nvidia-uvm"):
        fake_accelerators.write(tmp_path / "dev" / node, "")
    given = process_variables(tiny(2), "learner", 1)
    assert (given["CUDA_VISIBLE_DEVICES"], given["XLA_FLAGS"]) == ("1", DETERMINISTIC)
    assert_mentions(placement_line(tiny(2)), "L1 on GPU 1", cause)
    assert [cause in finding.note for finding in doctor.check_hardware(tmp_path) if finding.note] == [True]
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "GPU-7def")
    assert [device.id for device in accelerators.usable()] == ["GPU-7def"]


@pytest.mark.parametrize("platforms", ["cuda", "gpu", "rocm,cpu", "tpu", "cdua", "CPU", "cuda, cpu"])
def test_platforms_that_jax_cannot_start_are_refused_by_name(host, monkeypatch, platforms):
    host("tpu", 0)
    monkeypatch.setenv("JAX_PLATFORMS", platforms)
    monkeypatch.setattr(accelerators, "has_plugin", lambda platform: False)
    monkeypatch.setattr(process_setup, "device_used", lambda: False)
    for start in (placement_line, partial(process_setup.prepare_process, role=process_setup.LEARNER)):
        with pytest.raises(ConfigError) as refusal:
            start(tiny(2).set({"machine.threads": None}))
        assert (refusal.value.code, refusal.value.key) == ("conflict", "JAX_PLATFORMS")

    assert placement_line(tiny(2).set({"machine.accelerator": "cpu"})) == ""
    monkeypatch.setenv("JAX_PLATFORMS", "cuda,cpu")
    assert placement_line(tiny(2)) == ""


@pytest.mark.parametrize(("kind", "wanted", "cause"), [("cuda", "gpu", "PATH"), ("tpu", "tpu", "0x00ff")])
def test_an_accelerator_that_cannot_be_listed_is_named_and_left_alone(host, monkeypatch, tmp_path, kind, wanted, cause):
    host(kind, 2, chip="0x00ff")
    break_nvidia_smi(tmp_path, monkeypatch, None)
    fake_accelerators.write(tmp_path / "dev" / "nvidiactl", "")
    assert_mentions(placement_line(tiny(2)), "CPU", cause)
    assert "0x0042" not in placement_line(tiny(2))
    assert [cause in finding.note for finding in doctor.check_hardware(tmp_path) if finding.note] == [True]
    roles = ("learner", "virtual", "syncer")
    assert [process_variables(tiny(2), role)["JAX_PLATFORMS"] for role in roles] == ["cpu"] * 3
    with pytest.raises(ConfigError, match=cause):
        placement_line(tiny(2).set({"machine.accelerator": wanted}))
    monkeypatch.setenv("JAX_PLATFORMS", kind)
    assert [process_variables(tiny(2), role)["JAX_PLATFORMS"] for role in roles] == [kind, kind, "cpu"]
    assert cause in placement_line(tiny(2)) and "CPU" not in placement_line(tiny(2))


@pytest.mark.usefixtures("real_processes")
@pytest.mark.parametrize(
    ("kind", "changes", "key"),
    [
        ("cuda", {"inner.mesh": "data=4", "inner.batch_size": 4}, "inner.mesh"),
        ("mig", {"inner.mesh": "data=2"}, "inner.mesh"),
        ("cuda", {"machine.devices": "0 1 7"}, "machine.devices"),
        ("cuda", {"machine.accelerator": "tpu"}, "machine.accelerator"),
        ("cpu", {"machine.accelerator": "gpu"}, "machine.accelerator"),
        ("tpu", {"machine.devices": "share"}, "learners"),
        ("tpu", {"machine.devices": "0 1 1"}, "learners"),
    ],
)
def test_unavailable_devices_are_refused_before_anything_is_written(host, tmp_path, kind, changes, key):
    host(kind, 2)
    with pytest.raises(ConfigError) as refusal:
        launch(tiny(3).set(changes), tmp_path / "run")
    assert refusal.value.key == key and not (tmp_path / "run").exists()


@pytest.mark.parametrize(
    ("role", "seat", "remote", "devices"),
    [("learner", 1, False, [2, 3]), ("evaluator", 0, False, [2, 3]), ("learner", 1, True, [0, 1, 2, 3])],
)
def test_a_script_gets_its_share_of_the_gpus_without_a_jax_plugin_and_our_process_none(
    host, monkeypatch, role, seat, remote, devices
):
    host("cuda", 4, plugin=False)
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)
    given = process_variables(load(learners=2, script=["python", "train.py"]), role, seat, remote=remote)
    assert given["JAX_PLATFORMS"] == "cpu"
    monkeypatch.setattr(environ, "_overridden", {name: (None, value) for name, value in given.items()})
    for name, value in given.items():
        monkeypatch.setenv(name, value)
    variables = script_environment(threads=3)
    assert variables["CUDA_VISIBLE_DEVICES"] == ",".join(f"GPU-{device}abc" for device in devices)
    assert "JAX_PLATFORMS" not in variables
    assert variables["OMP_NUM_THREADS"] == "3"


def test_a_script_gets_its_share_of_a_gpu_under_the_name_that_scripts_set(host, monkeypatch):
    host("cuda", 1, plugin=False)
    share = process_variables(load(learners=2, script=["python", "train.py"]), "learner")[FRACTION]
    monkeypatch.setattr(environ, "_overridden", {FRACTION: (None, share)})
    monkeypatch.setenv(FRACTION, share)
    variables = script_environment(threads=1)
    assert variables["XLA_PYTHON_CLIENT_MEM_FRACTION"] == "0.375" and FRACTION not in variables


def test_a_scripts_copies_keep_their_number_of_gpus_wherever_they_are_started(host, monkeypatch):
    host("cuda", 4, plugin=False)
    config = load(learners=2, script=["python", "train.py"])
    counts = device_counts(config)
    for learner in (0, 1):
        in_real_time = process_variables(config, "learner", learner)["CUDA_VISIBLE_DEVICES"]
        for changed in (config, config.set(learners=4)):
            assert device_variables(changed, counts, learner) == {
                "CUDA_VISIBLE_DEVICES": in_real_time,
                PREALLOCATE: "false",
            }
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    with pytest.raises(ConfigError):
        device_variables(config, counts, 0)


def test_a_scripts_copies_share_no_tpu_chip(host):
    host("tpu", 2)
    config = load(learners=2, script=["python", "train.py"])
    counts = device_counts(config)
    assert [device_variables(config, counts, learner)["TPU_VISIBLE_CHIPS"] for learner in (0, 1)] == ["0", "1"]
    assert device_variables(config, counts, None)["JAX_PLATFORMS"] == "cpu"
    with pytest.raises(ConfigError):
        device_variables(config, counts, 2)


def test_a_script_gets_the_allocators_settings_unless_the_user_has_chosen(monkeypatch):
    monkeypatch.setenv("MALLOC_TRIM_THRESHOLD_", "1")
    variables = script_environment(threads=1)
    assert (variables["MALLOC_TRIM_THRESHOLD_"], variables["MALLOC_MMAP_THRESHOLD_"]) == ("1", "33554432")
