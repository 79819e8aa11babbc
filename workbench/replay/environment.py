"""Environment that equal bits need: software, device and data."""

from __future__ import annotations

import json
import logging
import platform
from collections.abc import Hashable, Iterator, Mapping
from typing import Any

import xarray as xr

from workbench.config import RunConfig, from_toml, registry
from workbench.config.attention import CUDNN, XLA
from workbench.config.footprint import Work
from workbench.config.layouts import MESH, find_widest_mesh
from workbench.config.script_trust import admit_command
from workbench.config.sizes import recorded_sizes
from workbench.datasets import Corpus
from workbench.datasets.corpus import differences
from workbench.errors import ConfigError
from workbench.host.apple import MPS, has_mps
from workbench.host.cores import size_of
from workbench.protocol.records import SYNCER, label_of, process_of
from workbench.tape.errors import TapeError
from workbench.tape.newer_release import check_tape_is_known
from workbench.tape.outages import SIMULATED
from workbench.tape.recorded_meshes import RecordedMeshes
from workbench.training.devices.environment import DEVICE_ENTRIES, differing_entries, fingerprint, is_deterministic
from workbench.training.devices.mesh import reserve
from workbench.training.devices.placement import available
from workbench.training.devices.process_setup import REPLAY, prepare_process
from workbench.training.devices.room import Demand, check_room
from workbench.training.devices.workload import Workload
from workbench.training.inner_step.attention import kernel_here
from workbench.training.script.start import changed_modules
from workbench.utils.files import typed
from workbench.utils.logs import log_notes

logger = logging.getLogger(__name__)

REDACTED = "redacted"
"""Attribute of an exported tape whose settings or parts have lost a key."""

NAMED_MAX = 3
"""Most files that an error names."""

NAMES = {"nproc": "threads: nproc", "visible_cores": "threads: visible_cores"}
"""Descriptions of fingerprint entries whose names are unclear."""


def check_training(tape: xr.DataTree, where: str = "") -> None:
    """Refuse a tape without arithmetic (`TapeError`): it was imported, holds no configuration, or is too new.

    ``where`` is the tape as it was typed; its name by default.
    """
    where = where or str(tape.name)
    if tape.attrs.get("imported"):
        raise TapeError(
            f"{where} is an import of another trainer's logs: it cannot be replayed or asked what-if "
            f"questions; type workbench inspect {typed(where)}"
        )
    if tape.attrs.get(SIMULATED):
        raise TapeError(
            f"{where} is a simulated cluster without weights, so there is nothing to replay and nothing to ask; train "
            f"under it: workbench train --under {typed(where)}"
        )
    if tape.attrs.get(REDACTED):
        raise TapeError(
            "this export lacks the keys that were in the run's command, settings or parts, so it cannot be replayed; "
            "use the run's folder"
        )
    if not tape.attrs.get("config"):
        raise TapeError(f"{where} holds no configuration; expected the tape of a training run")
    check_tape_is_known(tape, where)


def admit_parts(tape: xr.DataTree, trust: Any) -> None:
    """Let the run's custom parts and script be executed, if ``trust`` allows; see `workbench.config.registry.admit`."""
    admit_command(from_toml(str(tape.attrs["config"])).script, trust)
    texts = [str(tape.attrs["config"]), *map(str, tape["settings"].dataset["value"].values.tolist())]
    registry.admit(trust, tape.attrs.get("parts") or {}, texts)
    for note in registry.changed_files(texts):
        logger.warning("%s", note)


def environment_differences(tape: xr.DataTree) -> list[str]:
    """Return the entries of the fingerprint in which this process differs from the run, with both values.

    They read ``numpy 2.3.1 there, 2.4.0 here``. Without any, bits can be expected to be the same.
    """
    return list(dict(_differences(tape)))


def _differences(tape: xr.DataTree) -> Iterator[tuple[str, bool]]:
    """Yield each difference in words, and whether it is one of the `device_differences`."""
    hosts, learners = _fingerprints(tape)
    if not learners:
        yield "the tape holds no fingerprint", False
        return
    config = from_toml(tape.attrs["config"])
    if script := tape.attrs.get("script"):
        yield from ((line, False) for line in changed_modules(script["modules"], script["cwd"]))
    yield from ((line, True) for line in _other_kernels(tape, learners))
    here = fingerprint()
    grave = {"device_kind", "matmul_precision"}
    if config.model.dtype == "bf16":  # other kernels round at other places, by up to 4e-3
        grave |= {"jaxlib", "plugin", "machine", "cpu_features", "xla_flags"}
    for fingerprints, ignored in ((hosts, {*DEVICE_ENTRIES}), (learners, {"attention"})):
        for there in fingerprints:
            unknown = set() if there.get("device_kind") else {"device_kind"}
            for name in differing_entries(there, here):
                if name not in ignored:
                    line = f"{NAMES.get(name, name)} {_word(there.get(name))} there, {_word(here.get(name))} here"
                    yield line, name in grave - unknown
    if any(_on_gpu(there) and not is_deterministic(there.get("xla_flags", "")) for there in learners):
        yield "the run's GPU kernels were not deterministic", True
    if script:
        yield from ((line, True) for line in _script_device_lines(script, config))


def _script_device_lines(script: Mapping[str, Any], config: RunConfig) -> Iterator[str]:
    """Yield why a script's device may give other bits; the fingerprint is of its parent, which stays on the CPU."""
    device = script.get("device") or "cpu"
    if not script.get("deterministic", True):
        yield f"the script's kernels on its {device} were not deterministic"
    here = [accelerator.name for accelerator in available(config)] or [MPS if has_mps() else "cpu"]
    if device != "cpu" and not any(name in device or device in name for name in here):
        yield f"the script's device {device} there, {here[0]} here"


def device_differences(tape: xr.DataTree) -> list[str]:
    """Return those `environment_differences` that change values by more than the last bits of float32."""
    return [line for line, is_grave in dict(_differences(tape)).items() if is_grave]


def may_round_coarsely(tape: xr.DataTree) -> bool:
    """Return whether one step here may differ from the run's by more than the last bits of float32."""
    if device_differences(tape):
        return True
    if not tape.attrs.get("script"):
        return False
    here = fingerprint()  # no tape says whether a script computes in bfloat16
    return any(there.get(name) != here[name] for there in _fingerprints(tape)[1] for name in ("cpu_features", "jaxlib"))


def _other_kernels(tape: xr.DataTree, learners: list[Mapping[str, str]]) -> Iterator[str]:
    """Yield a line for each learner whose attention kernel is not the one that this process uses."""
    model = from_toml(tape.attrs["config"]).model
    here = kernel_here(model)
    for recorded in learners:
        # Earlier releases recorded no kernel, and had only one choice beside XLA's.
        there = recorded.get("attention", CUDNN if _on_gpu(recorded) and model.attention == CUDNN else XLA)
        if there != here:
            yield f"attention kernel {there} there, {here} here"


def _on_gpu(fingerprint: Mapping[str, str]) -> bool:
    kind = fingerprint.get("device_kind", "")
    return kind not in ("", "cpu") and not kind.startswith("TPU")


def prepare_replay(tape: xr.DataTree) -> None:
    """Give this process the platform, threads and flags of the run's learners, if those can still be chosen.

    `environment_differences` names the remaining differences. `ConfigError` if a learner had more accelerators.
    """
    workload = recorded_workload(tape, Work.REPLAY)
    _check_device_count(tape, workload)
    prepare_process(workload.config, REPLAY, recorded=_fingerprints(tape)[1], sizes=workload.sizes)
    reserve(find_widest_mesh(workload.config))


def _check_device_count(tape: xr.DataTree, workload: Workload) -> None:
    """Raise `ConfigError` if the accelerators here cannot hold a mesh of the tape. A CPU simulates any number."""
    widest = RecordedMeshes.read(tape).find_widest()
    if widest is None or not workload.devices:
        return
    needed = size_of(widest.mesh)
    present = sum(accelerator.devices for accelerator in workload.devices)
    if needed > present:
        raise ConfigError(
            f"{label_of(process_of(widest.learner))} computed on the mesh {widest.mesh!r} in its incarnation "
            f"{widest.incarnation}, which takes {needed} devices, and this host has {present} "
            f"({workload.devices[0].name}); use a larger host, or set JAX_PLATFORMS=cpu, which gives other last bits",
            code="conflict",
            key=MESH,
        )


def recorded_workload(tape: xr.DataTree, work: Work) -> Workload:
    """Return what it takes to recompute a run on the kind and number of devices that it had."""
    script = tape.attrs.get("script") or {}
    counts = tuple(script.get("device_counts", ()))
    if script:  # the fingerprints are of its parents, which stay on the CPU
        was_on_cpu = not any(counts) if counts else script.get("device") == "cpu"
    else:
        was_on_cpu = {recorded.get("device_kind") for recorded in _fingerprints(tape)[1]} == {"cpu"}
    config = RecordedMeshes.read(tape).widen(from_toml(tape.attrs["config"]))
    return Workload(config, work, recorded_sizes(tape.attrs), was_on_cpu, counts)


def device_here(tape: xr.DataTree) -> str:
    """Return the kind of device on which this process, or a script's copy that it starts, recomputes a run."""
    if not tape.attrs.get("script"):
        return fingerprint()["device_kind"]
    return next((device.name for device in recorded_workload(tape, Work.REPLAY).devices), "cpu")


def check_room_for(tape: xr.DataTree, work: Work) -> None:
    """Refuse to recompute a run that cannot fit this machine; warn if it may not."""
    config = from_toml(tape.attrs["config"])
    was_on_cpu = recorded_workload(tape, work).was_on_cpu
    started = tape["processes"].dataset["learner"].values[tape["incarnations"].dataset["process"].values]
    demand = Demand(
        config,
        work,
        recorded_sizes(tape.attrs),
        is_recorded=True,
        on_accelerator=False if was_on_cpu else None,
        learners=min(config.learners, len(set(started[started >= 0]))),  # standalone ones may never have come
    )
    log_notes(logger, [check_room(demand)], logging.WARNING)


def process_setup_of(tape: xr.DataTree) -> Hashable:
    """Return a value that is equal for runs for which `prepare_replay` sets a process up alike."""
    return frozenset(frozenset(recorded.items()) for recorded in _fingerprints(tape)[1])


def _word(value: Any) -> str:
    return str(value) if value not in (None, "") else "none"


def _fingerprints(tape: xr.DataTree) -> tuple[list[Mapping[str, str]], list[Mapping[str, str]]]:
    """Return the fingerprints of the run's start and its syncers, and those of its learners.

    If no learner has one, the former stand in.
    """
    incarnations = tape["incarnations"].dataset
    learner_of = tape["processes"].dataset["learner"].values
    hosts = [tape.attrs["fingerprint"]] if isinstance(tape.attrs.get("fingerprint"), Mapping) else []
    learners = []
    starts = zip(incarnations["process"].values.tolist(), incarnations["fingerprint"].values.tolist(), strict=True)
    for process, text in dict.fromkeys(starts):
        if text and process == SYNCER:
            hosts.append(json.loads(text))
        elif text and learner_of[process] >= 0:
            learners.append(json.loads(text))
    return hosts, learners or hosts


def check_data(tape: xr.DataTree, corpus: Corpus) -> None:
    """Refuse a text that differs from the run's, with the files that differ (`ConfigError`); this reads it once."""
    recorded = tape.attrs.get("data_manifest", ())
    changed, added = differences(recorded, corpus)
    if changed or added:
        files = len({entry["path"] for entry in recorded})
        named = ", ".join([*changed, *added][:NAMED_MAX])
        remedy = "put them back where data.path says, or name their place (--data PATH)"
        if from_toml(tape.attrs["config"]).data.source == "stdlib":
            remedy = (
                "the run has no copy of the standard library that it was trained on, and that of Python "
                f"{platform.python_version()} is another: use the Python that the run used"
            )
        raise ConfigError(
            f"the data is not that of the run: {len(changed)} of {files} files differ or are gone, "
            f"{len(added)} are new ({named}, …); expected the files of the tape's data manifest, byte for byte; "
            f"{remedy}"
        )
