"""Outages of a simulated cluster or of a recorded run, as the faults of a training that runs under them."""

from copy import replace
from pathlib import Path
from typing import Any

from workbench.config import RunConfig
from workbench.config.capabilities import makes_batches
from workbench.config.changes import change_config
from workbench.config.given_keys import given_keys
from workbench.config.keys import flatten
from workbench.config.length import RunLength
from workbench.config.sources import ConfigSources
from workbench.errors import ConfigError
from workbench.faults.kinds import ENDING_KINDS, HANG, Fault, FaultPlan
from workbench.faults.plan import REAL, decode_plan
from workbench.protocol.settings import SECOND
from workbench.tape.newer_release import read_recorded_config
from workbench.tape.simulated_cluster import SimulatedCluster
from workbench.training.batches.token_counts import estimate_seconds
from workbench.utils.formatting import plural

SIMULATED = "simulated"
"""Root attribute of a tape that a simulated cluster wrote: ``cluster`` (its numbers), ``method``, ``steps``, and
``one_learner``, the faults of one elastic learner of all chips while the same chips fail."""

_ROUNDS = (
    "learners",
    "overlap",
    "quorum",
    "eligibility",
    "grace",
    "grace_s",
    "grace_gamma",
    "grace_cap_steps",
    "lead",
    "max_staleness",
    "early_pull",
)
_TIMES = ("heartbeat_s", "heartbeat_limit_s", "pull_limit_min_s")


def read_simulated(run: str | Path) -> SimulatedCluster:
    """Read the tape of a simulated cluster; refuse that of something else."""
    from workbench.tape import open_tape

    attrs = open_tape(run).attrs
    about = attrs.get(SIMULATED)
    if not isinstance(about, dict):
        raise ConfigError(f"{run} is not a simulated cluster; make one: workbench simulate --learners 8 --out FOLDER")
    config = read_recorded_config(attrs, run)
    faults, alone = (
        decode_plan({"faults": listed}, config, "virtual").faults
        for listed in (attrs["faults"].get("faults", []), about["one_learner"])
    )
    return SimulatedCluster(str(run), str(attrs["run_id"]), config, int(about["steps"]), faults, alone)


def read_cluster(run: str | Path) -> SimulatedCluster:
    """Read the tape of a simulated cluster, or take a training run for a cluster that had its outages."""
    from workbench.tape import open_tape
    from workbench.tape.recorded_cluster import read_training_run

    tape = open_tape(run)
    if isinstance(tape.attrs.get(SIMULATED), dict):
        return read_simulated(run)
    return read_training_run(tape, str(run))


def settings_under(simulated: SimulatedCluster, clock: str) -> dict[str, Any]:
    """Return the settings that a training takes from a cluster, by dotted key.

    These are the learners and how rounds close; in virtual time also the durations, so that the same learners meet in
    the same merges.
    """
    values = flatten(simulated.config)
    keys = list(_ROUNDS)
    if clock != REAL:
        keys += _TIMES
        keys += [key for key in values if key.startswith("virtual.") and key != "virtual.trace"]
    return {key: values[key] for key in keys}


def outages(
    simulated: SimulatedCluster,
    config: RunConfig,
    clock: str = "virtual",
    *,
    keep_batch: bool = False,
    like: RunConfig | None = None,
) -> FaultPlan:
    """Return the outages of a cluster, stretched or squeezed to the length of a training: this one, or ``like``.

    Data parallel training, by one learner or by several that send gradients, has the outages of the simulator's
    ``elastic_data_parallel``: every failure stops all of it. Under a training run, several learners each have their
    own outages, and a single one stands still during all. With ``keep_batch`` a learner without some of its slices
    makes longer steps, instead of smaller batches. That is always so with custom batches, which cannot shrink.
    """
    if config.learners not in (1, simulated.config.learners):
        raise ConfigError(
            f"learners = {config.learners} under {simulated.name}, which has {simulated.config.learners}; allowed: "
            f"{simulated.config.learners}, or 1 for elastic data parallel training"
        )
    if clock == REAL and not config.until.seconds:
        raise ConfigError(
            f"how long real processes train under {simulated.name} is not known before; give --until seconds=60, or "
            "--clock virtual"
        )
    length_s = config.until.seconds if clock == REAL else estimate_seconds(like or config)
    keep_batch = keep_batch or not makes_batches(config)
    factor = round(length_s / simulated.length_s, 9)
    if simulated.recorded_outages is not None:
        return _plan_recorded_outages(simulated, config, factor)

    as_one = config.learners != simulated.config.learners or config.inner.payload == "gradient"
    faults = tuple(stretched(fault, factor, keep_batch) for fault in (simulated.alone if as_one else simulated.faults))
    stalls = [fault for fault in faults if fault.kind == "stall" and fault.at_ns < length_s * SECOND]
    note = (
        f"under {simulated.name}: {len(stalls)} outages in {length_s:.4g} s; 1 s of the cluster is {factor:.4g} s of "
        "the training"
    )
    if as_one:
        note += "; all chips stop and resize at each outage, as the simulator's elastic_data_parallel"
        faults = tuple(replace(fault, learner=learner) for fault in faults for learner in range(config.learners))
    how = ", whole batches" if keep_batch else ""
    return FaultPlan(faults, notes=(note,), under=f"{simulated.run_id} x {factor:g}{how}")


def _plan_recorded_outages(run: SimulatedCluster, config: RunConfig, factor: float) -> FaultPlan:
    """Return the outages of a training run at ``factor`` times their times."""
    counted = plural(run.recorded_outages or 0, "outage")
    note = f"under {run.name}: {counted}; 1 s of that run is {factor:.4g} s of the training"
    faults = run.faults
    if config.learners != run.config.learners:
        faults = run.alone
        note += "; the one learner stands still during each"
    if any(fault.kind in ENDING_KINDS for fault in faults):
        note += "; a restart takes this run's own time, which may be much shorter"
    if any(fault.kind == HANG for fault in faults):
        note += "; a hang ends at machine.hang_limit_s at the latest"
    scaled = []
    for fault in faults:
        moved = stretched(fault, factor, keep_batch=False)
        scaled.append(moved if fault.for_ns else replace(moved, for_ns=0))  # one without an end gets none
    return FaultPlan(tuple(scaled), notes=(note,), under=f"{run.run_id} x {factor:g}", counts_from_training=True)


def stretched(fault: Fault, factor: float, keep_batch: bool) -> Fault:
    """Return an outage at ``factor`` times its times; with ``keep_batch`` a smaller batch becomes a longer step."""
    at_ns = round(fault.at_ns * factor)
    end_ns = round((fault.at_ns + fault.for_ns) * factor)
    moved = replace(fault, at_ns=at_ns, for_ns=max(1, end_ns - at_ns), planned=0)
    if fault.kind == "shrink" and keep_batch:
        return replace(moved, kind="slow", factor=1.0 / fault.share, share=0.0)
    return moved


def config_under(simulated: SimulatedCluster, clock: str = "virtual", **settings: Any) -> RunConfig:
    """Return a configuration with the learners and the length of a cluster, unless ``settings`` give them."""
    return build_under(simulated, ConfigSources(overrides=settings), clock)


def build_under(simulated: SimulatedCluster, sources: ConfigSources, clock: str) -> RunConfig:
    """Return the configuration of some sources, with the cluster's learners and length where they give none."""
    config = sources.build(defaults=settings_under(simulated, clock))
    if sources.is_stored:
        return config
    return as_long(simulated, config)


def as_long(simulated: SimulatedCluster, config: RunConfig) -> RunConfig:
    """Return a configuration whose learners make as many steps as those of the cluster, unless it has a length."""
    if RunLength.of(config).has_budget or "rounds" in given_keys(config):
        return config
    rounds = max(1, round(simulated.steps * config.fragments / config.sync_interval))
    return change_config(config, derived={"rounds": rounds})  # they stand for steps, whatever the fragments will be
