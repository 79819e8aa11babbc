"""Pin today's behaviour: ``PJRT_NPROC=1 python -m tests.released.pin``.

It records the ``config.toml`` of each preset with each method, and the schedule and final weights of each method under
faults, for `test_pinned.py`. A refactoring leaves them equal. Run it again only if a change is meant to alter them.
"""

import json
import lzma
import tempfile
from pathlib import Path

import numpy as np
import xxhash

import workbench as wb
from tests.released.comparisons import flat
from workbench.config import flatten, load, to_toml
from workbench.config.methods import METHODS, join_earlier, resolved
from workbench.training.devices.environment import fingerprint

PINNED = Path(__file__).with_name("pinned.json.xz")
PINNED_WEIGHTS = Path(__file__).with_name("pinned_weights.npz")
SETTINGS = {
    "data.source": "workbench_manual",
    "model.layers": 1,
    "model.width": 8,
    "model.heads": 2,
    "model.kv_heads": 1,
    "model.mlp": 8,
    "model.context": 8,
    "inner.batch": 2,
    "inner.warmup": 5,
    "learners": 3,
    "quorum": 2,
    "period": 4,
    "fragments": 2,
    "rounds": 12,
    "eval_every": 0,
}
FAULTS = """
fault = [
    { kind = "delay", learner = 2, at_merge = 2, delay_s = 0.15, for_s = 0.5 },
    { kind = "kill", learner = 1, at_merge = 4, down_s = 0.3 },
]
"""


def config_text(preset, method):
    """Return the ``config.toml`` of a preset with a method, or the code of its refusal."""
    try:
        return to_toml(wb.preset(preset).set(method=method))
    except wb.ConfigError as error:
        return f'refused = "{error.code}"'


def train(method, folder, changes=None):
    """Train a method, with some ``changes``, under faults; return the run's folder."""
    config = load(**SETTINGS).set(method=method).set(changes)
    faults = FAULTS if config.learners > 1 else FAULTS.replace("= 2, at", "= 0, at").replace("= 1, at", "= 0, at")
    (folder / "faults.toml").write_text(faults, encoding="utf-8")
    wb.train_virtual(config, folder / "run", faults=folder / "faults.toml")
    return folder / "run"


def list_earlier_settings(method):
    """Return what a method's first release had in place of today's settings."""
    return resolved(join_earlier(METHODS[method]), flatten(load(**SETTINGS))) | {
        "topology": find_earlier_topology(method)
    }


def find_earlier_topology(method):
    return "star" if METHODS[method].all_reduces else METHODS[method].values["topology"]


def final_weights(run):
    return flat(wb.load_weights(run).params)


def digests(run):
    """Return the digests of a run's schedule and final weights."""
    records = wb.open_tape(run).wb.records()
    schedule = [(int(record.kind), record.process, record.time_ns, record.round, record.peer) for record in records]
    return {
        "schedule": xxhash.xxh3_64_hexdigest(json.dumps(schedule).encode()),
        "weights": xxhash.xxh3_64_hexdigest(final_weights(run).tobytes()),
    }


def environment():
    """Return what the bits of weights depend on, except the workbench's own source."""
    return {key: value for key, value in fingerprint().items() if key != "code"}


def pin():
    pinned = {"configs": {}, "digests": {}, "earlier": {}}
    weights = {}
    for method in METHODS:
        pinned["configs"][method] = {preset: config_text(preset, method) for preset in wb.presets()}
        variants = {"digests": None}
        if METHODS[method].earlier:
            variants["earlier"] = list_earlier_settings(method)
        for table, changes in variants.items():
            with tempfile.TemporaryDirectory() as folder:
                run = train(method, Path(folder), changes)
                pinned[table][method] = digests(run)
                weights[f"{table}.{method}"] = final_weights(run)
    np.savez_compressed(PINNED_WEIGHTS, **weights)
    pinned["environment"] = environment()
    PINNED.write_bytes(lzma.compress(json.dumps(pinned, sort_keys=True).encode()))


if __name__ == "__main__":
    pin()
