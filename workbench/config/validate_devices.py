"""Checks of the devices and cores that a configuration gives its learners."""

from __future__ import annotations

import math

from workbench.config.aliases import documented_key
from workbench.config.keys import value_of
from workbench.config.requirements import conflict
from workbench.config.schema import RunConfig
from workbench.errors import ConfigError
from workbench.host.cores import DATA, MODEL, parse_cores, parse_mesh

SHARDED_KEYS = ("model.heads", "model.kv_heads", "model.width", "model.mlp")
"""Sizes of a built-in model that the model axis of a mesh must divide."""


def check_devices(config: RunConfig) -> None:
    """Raise `ConfigError` for the first rule that the mesh, the syncers, the devices or the cores break."""
    _check_mesh(config)

    machine = config.machine
    if machine.syncers > config.fragments:
        raise conflict(
            "machine.syncers",
            f"machine.syncers = {machine.syncers}, but there are {config.fragments} fragments to share; try --syncers "
            f"{config.fragments}, or more fragments",
        )
    if machine.devices not in ("auto", "share"):
        _parse_lists("machine.devices", machine.devices, allowed="auto, share, or one list of GPUs")
    core_lists = _parse_lists("machine.cores", machine.cores, allowed="none, spread, apart, or one list of cores")
    if len(core_lists) not in (0, config.learners):
        raise conflict(
            "machine.cores",
            f"machine.cores = {machine.cores!r} holds {len(core_lists)} lists; allowed: one for each of learners = "
            f"{config.learners}",
        )


def _check_mesh(config: RunConfig) -> None:
    mesh = config.inner.mesh
    try:
        axes = parse_mesh(mesh)
    except ValueError as error:
        line = (
            f"inner.mesh = {mesh!r} is not a mesh; allowed: numbers of devices along data and model, as in data=4 or "
            "data=2,model=2"
        )
        raise ConfigError(line, code="unknown_word", key="inner.mesh") from error
    if mesh and config.inner.has_stages:
        raise conflict("inner.mesh", "inner.delay_per = stage works on one device; leave out inner.mesh")

    sizes = {DATA: {"inner.batch": config.inner.batch_size}, MODEL: {}}
    if not config.model.custom and config.model.kind != "gpt2":
        sizes[MODEL] = {key: value_of(config, key) for key in SHARDED_KEYS}
    fitting_axes = {axis: math.gcd(count, *sizes[axis].values()) for axis, count in axes.items()}
    for axis, count in axes.items():
        if fitting_axes[axis] != count:
            sizes_text = ", ".join(f"{documented_key(key)} = {size}" for key, size in sizes[axis].items())
            advice = ",".join(f"{name}={devices}" for name, devices in fitting_axes.items())
            line = f"inner.mesh = {mesh!r}: {axis}={count} does not divide {sizes_text}; try --mesh {advice}"
            raise conflict("inner.mesh", line)


def _parse_lists(key: str, text: str, allowed: str) -> list[tuple[int, ...]]:
    """Return the lists of numbers in a setting, one for each learner; none for a word."""
    try:
        return parse_cores(text)
    except ValueError as error:
        line = f"{key} = {text!r} is unknown; allowed: {allowed} for each learner, as in '0,1 2-3'"
        raise ConfigError(line, code="unknown_word", key=key) from error
