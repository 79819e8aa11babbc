"""The inputs that follow from a question before anything trains: its data, and the devices that would train it."""

import functools
import hashlib
import json
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from copy import replace
from pathlib import Path
from typing import Any

import xxhash

from workbench.config import DataConfig, RunConfig, flatten
from workbench.config.capabilities import opens_corpus, steps_in_process
from workbench.config.footprint import Work
from workbench.config.keys import SETTINGS, options_of
from workbench.engine.remote.ray_nodes import accelerator_of
from workbench.sweeps.runner import joined_ray
from workbench.tape.validity import DATA, DEVICES, UNKNOWN, content_digest, software
from workbench.training.devices.workload import Workload
from workbench.training.script.devices import device_counts

_PATH_KEYS = ("model.pretrained", "model.origin", "data.tokenizer", "virtual.trace")
"""Settings that may name a file or folder; the data's manifest covers ``data.path``."""


def identities_of(configs: Iterable[RunConfig], on: str = "") -> dict[RunConfig, str]:
    """Return the inputs of each run beside its settings, as JSON; ``on`` is where it would train."""
    shared = software()
    manifest = functools.cache(_manifest_digest)

    @functools.cache
    def identity(config: RunConfig) -> str:
        devices = devices_of(Workload(config, Work.VIRTUAL), on)
        return json.dumps({**shared, DATA: data_digest(config, manifest), DEVICES: devices})

    return {config: identity(replace(config, seed=0)) for config in configs}


def _manifest_digest(data: DataConfig) -> str:
    from workbench.datasets import open_text

    return xxhash.xxh3_64_hexdigest(json.dumps(open_text(data).manifest).encode())


def data_digest(config: RunConfig, manifest: Callable[[DataConfig], str] = _manifest_digest) -> str:
    """Return the digests of a run's corpus and of its `named_files`, wherever they lie."""
    corpus = [manifest(config.data)] if opens_corpus(config) else []
    return " ".join([*corpus, *map(content_digest, named_files(config))])


def devices_of(workload: Workload, on: str = "") -> str:
    """Return the kinds of device that would do some work; for a script also their numbers, which decide its batch."""
    config = workload.config
    kinds = sorted({device.name for device in workload.devices})
    if on and not workload.was_on_cpu:
        accelerator = accelerator_of(config, joined_ray())
        kinds = [] if accelerator == "cpu" else [f"{accelerator} on Ray"]
    if kinds and not steps_in_process(config):
        kinds += map(str, workload.device_counts or device_counts(config))
    return " ".join(kinds) or "cpu"


def script_inputs(header: Mapping[str, Any]) -> dict[str, str]:
    """Return the digests of a script's own modules for `changed_inputs`, as they were when its run began."""
    digests = {}
    for path, sha256 in (header.get("script") or {}).get("modules", {}).items():
        is_unchanged = _is_file(path) and hashlib.sha256(Path(path).read_bytes()).hexdigest() == sha256
        digests[path] = content_digest(path) if is_unchanged else UNKNOWN
    return digests


def named_files(config: RunConfig) -> Iterator[str]:
    """Yield the files that settings, options of parts or a script's command name, the last also as ``--flag=FILE``."""
    script = config.script
    paths = (os.path.join(script.cwd, text) for word in script.command for text in (word, word.partition("=")[2]))
    yield from filter(_is_file, paths)
    for key, value in flatten(config).items():
        if not value or not (SETTINGS[key].slot or key in _PATH_KEYS):
            continue
        if SETTINGS[key].slot:
            yield from filter(_is_file, options_of(key, value).values())
        elif os.path.isdir(value):
            yield from sorted(filter(_is_file, map(str, Path(value).glob("[!.]*"))))
        elif _is_file(value):
            yield value


def _is_file(value: Any) -> bool:
    return isinstance(value, str) and os.path.isfile(value)
