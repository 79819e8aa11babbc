"""Runs of a sweep on a Ray cluster: each trains on some machine, which returns the run's folder.

Each run reserves its threads and accelerators as a learner does. If a machine has another version of the workbench or
another corpus, the sweep stops and names that machine.
"""

import io
import shutil
import tarfile
from collections.abc import Collection, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from workbench.config import from_toml, registry
from workbench.config.custom_code.array_files import array_contents, arrays_in, keep_contents, store_arrays
from workbench.errors import ConfigError
from workbench.sweeps.inputs import data_digest
from workbench.sweeps.run_result import SweepRunResult
from workbench.sweeps.runner import joined_ray
from workbench.sweeps.training import RunSpec, train
from workbench.tape.validity import DATA, Inputs, changed_inputs, inputs_text


def unpack_run(order: RunSpec, reply: tuple[SweepRunResult, bytes]) -> SweepRunResult:
    """Store the folder in a reply of `train_on_node`, and return the run's result."""
    result, packed_folder = reply
    Path(order.folder).mkdir(parents=True, exist_ok=True)
    with tarfile.open(fileobj=io.BytesIO(packed_folder)) as archive:
        archive.extractall(order.folder, filter="data")
    for source in registry.stored(Path(order.folder)).values():
        store_arrays(Path(order.folder), source)
    return result


def arrays_for(orders: Collection[RunSpec]) -> dict[RunSpec, Any]:
    """Return a reference in Ray's object store to the `array_contents` of each run; equal ones are put once."""
    references: dict[frozenset[str], Any] = {}
    by_order = {}
    for order in orders:
        sources = [source for _, source in order.sources]
        digests = frozenset(digest for source in sources for digest in arrays_in(source))
        if digests not in references:
            references[digests] = joined_ray().put(array_contents(sources)) if digests else None
        by_order[order] = references[digests]
    return by_order


def require_inputs(asked: Inputs, here: Inputs) -> None:
    """Refuse a task unless this node has the caller's inputs; ``here`` are its own beside the software."""
    if changed := changed_inputs(asked, here):
        raise ConfigError(f"a machine of the Ray cluster differs from this one in {inputs_text(changed)}")


def train_on_node(order: RunSpec, arrays: Mapping[str, bytes] | None = None) -> tuple[SweepRunResult, bytes]:
    """Train a run in a folder of this machine; return its result, and the folder as a tar archive.

    ``arrays`` are those of its custom parts. The caller has them, so the archive does not.
    """
    keep_contents(arrays or {})
    require_inputs(order.inputs, {DATA: data_digest(from_toml(order.toml))})
    with TemporaryDirectory() as place:
        result = train(order._replace(folder=f"{place}/run"))
        shutil.rmtree(Path(place, "run", registry.ARRAYS), ignore_errors=True)
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as archive:
            archive.add(f"{place}/run", ".")
    return result, packed.getvalue()
