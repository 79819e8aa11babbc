"""``python -m docs.make.neighbours`` trains the runs that the study lacks."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from docs.make.claims.training import train_missing
from docs.make.neighbours.runs import train
from docs.make.neighbours.study import Study
from workbench.host.cores import usable_cores
from workbench.host.worker_pool import WorkerPool


def main() -> None:
    with ThreadPoolExecutor(usable_cores()) as threads, closing(WorkerPool()) as workers:
        train_missing(Study(), lambda run: threads.submit(workers.run, train, run), usable_cores())


if __name__ == "__main__":
    main()
