"""One training step for ``workbench doctor``, in a process of its own: a broken JAX may abort the one that loads it."""

import json
import subprocess
from collections.abc import Iterator

from workbench.cli import dependencies
from workbench.cli.doctor_report import Diagnostic
from workbench.config import RunConfig
from workbench.engine.processes import child
from workbench.host.accelerators import has_plugin, plugin_install_command, usable, visible, why_unused
from workbench.utils.environ import child_environment
from workbench.utils.interpreter import python_command

NAME = "training step"
MODEL = {"layers": 1, "width": 16, "heads": 2, "kv_heads": 1, "mlp": 32, "seq_len": 16}
FURTHER_MODULES = ("workbench.tape.recorder", "orbax.checkpoint")
"""Modules that a run loads later: Icechunk and Zarr for its tape, and Orbax for exports and checkpoints of format 1."""
LEARNING_RATE = 1e-2
STEP_LIMIT_S = 600.0
JAX_VARIABLES = ("XLA_FLAGS", "JAX_PLATFORMS")
"""Variables with which a user can keep JAX from starting."""


def try_training_step() -> list[Diagnostic]:
    """Return JAX's devices and then the losses around one step, or only why it failed and the command to repair it."""
    environment = child_environment()
    process = _run_step_process(environment)
    if process.returncode == 0:
        answer = process.stdout.splitlines()[-1]
        return [Diagnostic(**fields) for fields in json.loads(answer)]

    cause = child.find_last_error(process.stderr) or f"the process ended with {child.how_ended(process.returncode)}"
    return [Diagnostic(NAME, "failed", note=cause, type_this=_find_remedy(environment), broken=True)]


def _run_step_process(environment: dict[str, str]) -> subprocess.CompletedProcess[str]:
    """Run `main` in a new interpreter."""
    return subprocess.run(
        python_command(__name__),
        env=environment,
        capture_output=True,
        text=True,
        errors="replace",
        timeout=STEP_LIMIT_S,
    )


def _find_remedy(environment: dict[str, str]) -> str:
    """Return the shell command that should make the step succeed.

    If the packages are in order, changes of environment variables are tried, and the first that helps is returned.
    Otherwise it is the command that installs the packages.
    """
    if not dependencies.find_unmet_dependencies():
        for command, changed in _propose_environments(environment):
            if _run_step_process(changed).returncode == 0:
                return command
    return dependencies.build_repair_command()


def _propose_environments(environment: dict[str, str]) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield shell commands that are worth trying, each with the environment that it leaves."""
    for variable in JAX_VARIABLES:
        if variable in environment:
            changed = dict(environment)
            del changed[variable]
            yield f"unset {variable}", changed
    if usable():  # JAX would use an accelerator, which may be what fails
        yield "export JAX_PLATFORMS=cpu", environment | {"JAX_PLATFORMS": "cpu"}


def diagnose_devices() -> Diagnostic:
    """Return the devices that JAX sees, with a warning if the host has an accelerator that JAX does not use."""
    import jax

    kinds = sorted({device.device_kind for device in jax.devices()})
    value = f"{jax.device_count()} x {', '.join(kinds)} (platform {jax.default_backend()})"
    if not why_unused():
        return Diagnostic("devices", value)

    idle = visible()[0]
    note = f"the {idle.name} is idle: {why_unused(with_install=False)}"
    remedy = ""
    if not has_plugin(idle.platform):
        remedy = plugin_install_command(idle.platform)
    return Diagnostic("devices", value, note=note, type_this=remedy)


def main() -> int:
    """Load the libraries of a run's processes, make a learner's step on one batch, and print the diagnostics."""
    import numpy as np

    from workbench.algorithms.warm_up import warm_up
    from workbench.engine.processes.launchers import preload
    from workbench.training.devices.process_setup import REPLAY, prepare_process
    from workbench.training.inner_step.step import get_train_step
    from workbench.training.optim.optimizer_context import ZERO_INPUTS, OptimizerInputs
    from workbench.training.tensors.initial_weights import all_tensors, fragmentation_of, initial_weights

    preload(*FURTHER_MODULES)
    config = RunConfig().set({"model": MODEL, "fragments": 1})
    prepare_process(config, REPLAY)  # set up as for a replay, since a run may be using most of the device's memory
    warm_up()  # the syncer's kernels, which Numba compiles
    fragmentation = fragmentation_of(config)
    program = get_train_step(config.model, config.inner, fragmentation.tensors)
    params = all_tensors(initial_weights(config), fragmentation)
    batch = np.arange(config.model.seq_len + 1, dtype=np.uint8)[None]
    inputs = OptimizerInputs(np.float32(LEARNING_RATE))
    params, opt_state, loss_before, _ = program.step(params, program.init(params), batch, inputs)
    _, _, loss_after, _ = program.step(params, opt_state, batch, ZERO_INPUTS)  # only to measure the loss again
    losses = f"loss {float(loss_before):.3f} to {float(loss_after):.3f}"
    if not loss_after < loss_before:
        raise ArithmeticError(f"the step did not lower the loss of its own batch: {losses}")
    print()  # the user's sitecustomize or a library may have begun a line
    diagnostics = [diagnose_devices(), Diagnostic(name=NAME, value=losses)]
    print(json.dumps([diagnostic._asdict() for diagnostic in diagnostics]))
    return 0


if __name__ == "__main__":
    child.run_and_leave(main)  # unloading all imports would only take time
