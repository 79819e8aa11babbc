"""Diagnostics of ``workbench doctor`` for a whole host: whether all learners of a run fit its devices."""

from workbench.accelerator_cost.host_fit import DeviceHost, fit_this_host
from workbench.cli.doctor_report import Diagnostic
from workbench.config import RunConfig
from workbench.errors import ConfigError
from workbench.host.cores import size_of
from workbench.training.devices.memory_remedies import as_flags
from workbench.training.devices.placement import placement_line
from workbench.training.devices.spare_devices import describe_spare_devices
from workbench.utils.formatting import plural


def diagnose_host(config: RunConfig, host: DeviceHost, sharers: int = 1) -> Diagnostic:
    """Return whether all learners of a run fit a host.

    Parameters
    ----------
    config
        Settings of the run.
    host
        This host, or one that the user may rent.
    sharers
        Number of learners whose steps fit the memory of one device.
    """
    mesh = config.inner.mesh
    value = (
        f"{plural(host.devices, 'device')}; the run has {plural(config.learners, 'learner')} with {size_of(mesh)} each"
    )
    if not host.count_meshes(mesh):  # not even one learner's mesh fits the host
        return Diagnostic(
            "host", value, note="each learner spans several hosts; start it with `workbench learner --host`"
        )
    if changes := host.fit_learners(config, sharers):
        note = f"one host has room for {plural(changes['learners'], 'learner')}; more need further hosts"
        return Diagnostic("host", value, note=note, type_this=as_flags(changes))
    return Diagnostic("host", value)


def diagnose_placement(config: RunConfig) -> tuple[Diagnostic, RunConfig]:
    """Return where a run would compute on this host's accelerators, and the config to which that applies.

    If the run fits only with other settings, the diagnostic advises these, and the config has them. If nothing makes it
    fit, the diagnostic says why, and the config is unchanged.
    """
    try:
        changes = fit_this_host(config)
        if changes is None:
            note = "by an estimate, the step fits no mesh of these devices; try larger devices, or a smaller model"
            return Diagnostic("placement", "none", note=note), config
        advised = config.set(changes)
        value = "; ".join([placement_line(advised), *describe_spare_devices(advised)])
    except ConfigError as refusal:
        return Diagnostic("placement", "none", note=str(refusal)), config

    if not changes:
        return Diagnostic("placement", value), advised
    note = "the run does not fit these devices; it does with these settings, which the figures assume"
    return Diagnostic("placement", value, note=note, type_this=as_flags(changes)), advised
