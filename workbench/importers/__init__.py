"""Import of other trainers' event logs, as tapes with only the facts that the logs prove."""
