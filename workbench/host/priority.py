"""Scheduling priority of the workbench's processes, of which there are two levels.

Batch work can keep every core busy: learners, their evaluator, and the what-ifs and sweeps that a page starts.
It yields to everything else, such as the syncer, the recorder and the pages. Nothing ranks below batch work, because
somebody waits for each of these processes. On Linux, a process at nice 10 gets a tenth of a core that it
shares with a busy one.
"""

BATCH_NICE = 5
"""Niceness that batch work adds to that of the process which started it."""
BACKGROUND = "WORKBENCH_BACKGROUND"
"""Variable of a command that a page has started: it waits for devices and memory that other work holds."""
