"""Compile the step of the self-test and of every preset with XLA's GPU compiler: ``make test-gpu-compile``.

Each is compiled whole, for each GPU, alone and on a mesh. Nothing runs. Arguments name the GPUs; by default all.
"""

import sys
import time
from collections.abc import Iterator

import jax

import workbench as wb
from workbench.accelerator_cost.gpu_compile import compile_step, usable_bytes
from workbench.accelerator_cost.gpu_facts import GPUS
from workbench.cli.selftest import ON_ACCELERATOR
from workbench.config import RunConfig
from workbench.config.presets import PRESETS
from workbench.training.devices.process_setup import stay_on_cpu

SELFTEST = "self-test"
SELFTEST_LEARNERS = 2


def cases() -> Iterator[tuple[str, RunConfig]]:
    """Yield each step with its name, on one device and on a mesh; of presets with the same step only the first."""
    configs = {SELFTEST: wb.preset("tiny-4").set(ON_ACCELERATOR)} | {name: wb.preset(name) for name in PRESETS}
    names: dict[object, list[str]] = {}
    for name, config in configs.items():
        names.setdefault((config.model, config.inner), []).append(name)
    for same in names.values():
        config = configs[same[0]]
        for mesh in ("", "data=2" if config.model.kv_heads % 2 else "data=2,model=2"):
            yield ", ".join(same), config.set({"inner.mesh": mesh})


def outcome(name: str, config: RunConfig, target: str) -> tuple[bool, str]:
    """Return whether a case passes, and its kernel and memory. A preset may be too large, but not the self-test."""
    try:
        step = compile_step(config, GPUS[target])
    except jax.errors.JaxRuntimeError as error:
        return False, str(error).splitlines()[0]
    fits = step.memory <= usable_bytes(GPUS[target]) / (SELFTEST_LEARNERS if name == SELFTEST else 1)
    line = f"{step.attention.kernel:<6}{step.memory / 1e9:7.3f} GB{'' if fits else ', which does not fit'}"
    return step.state < step.memory and (fits or name != SELFTEST), line


def main(targets: list[str]) -> int:
    if unknown := set(targets) - set(GPUS):
        print(f"no GPU {min(unknown)!r}; there are: {', '.join(GPUS)}", file=sys.stderr)
        return 2
    stay_on_cpu()
    results = []
    for target in targets or GPUS:
        for name, config in cases():
            began = time.monotonic()
            passed, line = outcome(name, config, target)
            results.append(passed)
            case = f"{target:<5} {name:<16} {config.inner.mesh or 'alone':<15}"
            print(f"{'ok' if passed else 'FAILED':<7}{case}{time.monotonic() - began:4.0f} s  {line}", flush=True)
            jax.clear_caches()
    print(f"{sum(results)} of {len(results)} steps passed, each with all its layers; none has run on a GPU")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
