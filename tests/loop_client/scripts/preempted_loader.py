"""Reads a loader while its whole job gets a notice of preemption: ``preempted_loader.py START_METHOD SIGNAL``.

It must lead a session of its own. It prints the rows that it has read, and the exit code of a child that it ends.
"""

import json
import multiprocessing
import os
import signal
import sys
import time
from pathlib import Path

from torch.utils.data import DataLoader

from workbench_loop import preemption

if __name__ == "__main__":
    multiprocessing.set_start_method(sys.argv[1])
    preemption.install_signal_handlers()
    rows = []
    for batch in DataLoader(range(20), num_workers=1):
        rows.append(int(batch))
        if len(rows) == 1:
            Path(os.environ[preemption.NOTICE_VARIABLE]).touch()
            os.killpg(0, getattr(signal, sys.argv[2]))

    ready, child_end = multiprocessing.Pipe()
    child = multiprocessing.Process(
        target=exec, args=("end.send(0); sleep(600)", {"end": child_end, "sleep": time.sleep})
    )
    child.start()
    ready.recv()
    child.terminate()
    child.join()
    print(json.dumps({"rows": rows, "exit_code": child.exitcode}))
