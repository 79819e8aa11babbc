"""The supervisor's state machine, which starts and restarts processes, and the lease on a mirror."""
