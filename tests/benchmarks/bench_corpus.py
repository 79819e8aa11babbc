"""Memory and time for a corpus and one ten times as large: ``python -m tests.benchmarks corpus``.

Each is one file, opened in a new process with an empty cache, then in another that also draws batches as a learner
does. The first counts its peak resident set. The second counts anonymous memory, since the kernel can drop the mapped
pages of the cache. The search for validation text in the training set is compared with tokenizing in CPU time.
"""

import gzip
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from tests.benchmarks.rows import Row, print_rows
from tests.datasets.corpora import DOCUMENTS, write_tokenizer

SMALL_MB = 4
BUDGET = 1.2
LEAK_BUDGET = 0.1
FILES = ("corpus.jsonl.gz", "corpus.parquet", "corpus.txt")
MEASURE = """
import json, sys, time
from workbench.config import load
from workbench.datasets import DataLoader, open_text
from workbench.datasets.leaks import find_leak

config = load(data={"path": sys.argv[1], "tokenizer": sys.argv[2]}, model={"seq_len": 1024})
began, began_cpu = time.perf_counter(), time.process_time()
text = open_text(config.data)
opening_cpu = time.process_time() - began_cpu
loader = DataLoader(config, text)
seconds = time.perf_counter() - began
for step in range(int(sys.argv[3])):
    loader.batch(0, step + 1)
status = dict(line.split(":", 1) for line in open("/proc/self/status"))
megabytes = [int(status[key].split()[0]) * 1024 / 1e6 for key in ("VmHWM", "RssAnon")]
began_cpu = time.process_time()
find_leak(text, config.data)
leak_cpu = time.process_time() - began_cpu
print(json.dumps([seconds, opening_cpu, leak_cpu, *megabytes]))
"""


def run(small_mb: int = SMALL_MB) -> list[Row]:
    rows = []
    for name in FILES:
        small = measure(name, small_mb)
        large = measure(name, 10 * small_mb)
        for what in ("tokenizing", "drawing batches"):
            ratio = large[what] / small[what]
            rows.append(Row(f"{name}, {small_mb} MB of text: memory for {what}", small[what], "MB", None, True))
            rows.append(Row("  ten times the text over that", ratio, "ratio", BUDGET, ratio <= BUDGET))
        for what in ("first start", "second start"):
            rows.append(Row(f"{name}, {10 * small_mb} MB of text: {what}", large[what], "s", None, True))
        for megabytes, measured in ((small_mb, small), (10 * small_mb, large)):
            for what in ("leak check", "leak check at a second start"):
                ratio = measured[what]
                label = f"{name}, {megabytes} MB of text: {what} over tokenizing"
                rows.append(Row(label, ratio, "ratio", LEAK_BUDGET, ratio <= LEAK_BUDGET))
    return rows


def measure(name: str, megabytes: int) -> dict[str, float]:
    """Return memory [MB], times [s] and the leak check's share of the CPU time of tokenizing for a corpus."""
    with tempfile.TemporaryDirectory() as folder:
        corpus = Path(folder, name)
        tokenizer = write_tokenizer(Path(folder, "tokenizer.json"))
        write_corpus(corpus, megabytes)
        command = [sys.executable, "-c", MEASURE, corpus, tokenizer]
        env = {**os.environ, "XDG_CACHE_HOME": folder}
        first_s, tokenizing_cpu_s, leak_cpu_s, peak_mb, _ = json.loads(
            subprocess.check_output([*command, "0"], env=env)
        )
        second_s, _, second_leak_cpu_s, _, anonymous_mb = json.loads(
            subprocess.check_output([*command, "2000"], env=env)
        )
    return {
        "tokenizing": peak_mb,
        "drawing batches": anonymous_mb,
        "first start": first_s,
        "second start": second_s,
        "leak check": leak_cpu_s / tokenizing_cpu_s,
        "leak check at a second start": second_leak_cpu_s / tokenizing_cpu_s,
    }


def write_corpus(path: Path, megabytes: int) -> None:
    sentences = 40
    count = int(megabytes * 1e6 / (sentences * np.mean([len(text.encode()) + 1 for text in DOCUMENTS])))
    choices = np.random.default_rng(0).integers(len(DOCUMENTS), size=(count, sentences))
    documents = [" ".join(DOCUMENTS[index] for index in row) for row in choices.tolist()]
    if path.suffix == ".parquet":
        pq.write_table(pa.table({"text": documents}), path)  # one row group: the worst case
    elif path.suffix == ".txt":
        path.write_text("\n".join(documents), encoding="utf-8")
    else:
        with gzip.open(path, "wt", compresslevel=1) as file:
            file.writelines(json.dumps({"text": text}) + "\n" for text in documents)


if __name__ == "__main__":
    print_rows(run(*map(int, sys.argv[1:2])))
