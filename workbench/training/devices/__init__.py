"""Placement of work on a host's devices, and the set-up of the processes that compute.

- `workload` states what a piece of work needs, and `scheduler` gives it devices and workers.
- `placement` assigns accelerators to learners, and `spare_devices` reports those that are left.
- `mesh` shards a learner over devices, and `multihost` over hosts.
- `device_groups` and `concurrency` spread the learners of one process over its devices.
- `room` checks memory and disk, and `memory_remedies` finds settings that fit.
- `process_setup` configures JAX in a process of our own, and `guest_setup` for one call in the user's process.
- `environment` fingerprints everything that decides the last bits of a result.
"""
