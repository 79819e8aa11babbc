"""Options of XLA's CPU compiler for a step that saves memory. They move and reuse buffers, and change no bit.

They belong to one program, not to the process: so they are in the key of the compile cache, and not in ``XLA_FLAGS``,
which a run records and a user's script inherits.

If a step donates its buffers and runs on one CPU device, XLA schedules it for the lowest peak memory, which does not
change the results. With ``model.remat`` it keeps XLA's default order, which then takes less memory. If you set
``--xla_cpu_scheduler_type`` in ``XLA_FLAGS``, your value is kept.
"""

from workbench.utils.call_scope import work_variable

IN_PLACE = {"xla_cpu_copy_insertion_use_region_analysis": True}
"""Without it XLA copies each donated buffer twice."""
LEAST_MEMORY = {"xla_cpu_scheduler_type": "CPU_SCHEDULER_TYPE_MEMORY_OPTIMIZED"}
"""An order of operations with few live buffers; the default has as many operations ready at a time as it can."""


def memory_options(has_mesh: bool, remat: bool = False) -> dict[str, str | bool]:
    """Return the options for a step that donates its opt_state; an order that ``XLA_FLAGS`` chooses stays in force."""
    flags = {flag.partition("=")[0].lstrip("-") for flag in work_variable("XLA_FLAGS").split()}
    # A mesh overlaps its collectives with other work. With remat, `LEAST_MEMORY` takes up to twice as much memory.
    if has_mesh or remat or flags & LEAST_MEMORY.keys():
        return {**IN_PLACE}
    return {**IN_PLACE, **LEAST_MEMORY}
