"""The start of a script's run: what its first copy said of itself, and its tensors. They are checkpoint 0.

Unlike a built-in model's, they are no function of the settings. Reading them starts no process.
"""

import hashlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
import numpy as np

from workbench.algorithms.flat_tensors import flatten, tensors_by_name
from workbench.algorithms.fragments import STATISTIC, Fragmentation, TensorSpec, fragment_model, split_tables
from workbench.algorithms.row_blocks import cut_blocks
from workbench.config import RunConfig
from workbench.config.script_folder import present_path
from workbench.errors import ConfigError
from workbench.models.recognition import kind_of, layer_of
from workbench.training.checkpoints.checkpoint_files import initial_path, load_initial
from workbench.training.checkpoints.frozen_file import load_frozen
from workbench.utils.files import write_private
from workbench.utils.stored_versions import check_json_format, check_known
from workbench_loop.loaded_files import find_differing_files
from workbench_loop.message_heads import MessageHead
from workbench_loop.plan import FIRST_REVISION, REVISION, CopyPlan, LoopShape, LoopStart, StartState
from workbench_loop.start_check import format_start_advice

FORMAT = 4
"""The newest format of a description. Only one with ``unsound_at_start`` needs it, so that older releases refuse it."""


class ScriptDescription(msgspec.Struct, frozen=True):
    """A script as its first copy joined.

    ``tensors`` are the shapes of all that is merged, ``statistics`` those of them that no optimiser trains. ``tied``
    maps further names to these. ``local`` has shape and type of frozen tensors and buffers, ``frozen_digest`` their
    hash. ``modules`` are the SHA-256 of the script's own files. Each copy computes with ``threads``. The initial
    weights are stored in ``fragments`` by the rule ``fragmentation``.

    Format 2 adds more. ``revision`` to ``is_recurrent`` are those of `CopyPlan`. ``dtypes`` has the types of the
    merged tensors that are not float32, and ``device_counts`` the number of accelerators of each learner. ``splits``
    are checksums of the script's subsets of data. ``first_batch`` is the digest of learner 0's first batch in the
    trial, and ``warnings`` are those of the trial.

    Format 3 adds ``loop`` and ``start`` of `CopyPlan`, and a ``weights_digest`` that is the same for any fragments.

    Format 4 adds ``unsound_at_start``: see `workbench.training.script.opt_state_check`.
    """

    framework: str
    tensors: dict[str, tuple[int, ...]]
    statistics: list[str]
    tied: dict[str, str]
    local: dict[str, Any]
    frozen_digest: str
    evaluates: bool
    reads_rate_scale: bool
    ranks: int
    versions: dict[str, str]
    modules: dict[str, str]
    threads: int | None
    fragments: int
    fragmentation: str
    format: int = 3
    revision: int = FIRST_REVISION
    shape: LoopShape = msgspec.field(default_factory=LoopShape)
    ends_with_script: bool = False
    cadences: list[int] = []
    counters: list[str] = []
    sets_rates: bool = False
    is_recurrent: bool = False
    splits: list[int] = []
    first_batch: str | None = None
    warnings: list[str] = []
    dtypes: dict[str, str] = {}
    carries: bool = False
    device: str = ""
    deterministic: bool = True
    device_counts: list[int] = []
    loop: LoopStart | None = None
    start: StartState | None = None
    weights_digest: str = ""
    unsound_at_start: list[str] = []

    @property
    def has_side_state(self) -> bool:
        """Whether the code after the loop may read state that is not merged."""
        return self.carries or bool(self.counters)

    def plan(self, learners: int) -> CopyPlan:
        return CopyPlan(
            self.revision,
            learners,
            ends_with_script=self.ends_with_script,
            shape=self.shape,
            cadences=self.cadences,
            statistics=self.statistics,
            counters=self.counters,
            sets_rates=self.sets_rates,
            is_recurrent=self.is_recurrent,
            has_splits=bool(self.splits),
            loop=self.loop,
            start=self.start,
        )

    def cut(self, fragments: int, rule: str) -> Fragmentation:
        """Return the script's tensors in so many fragments; `ConfigError` if the rule cannot make them."""
        specs = []
        for name, shape in self.tensors.items():
            kind = STATISTIC if name in self.statistics else kind_of(name, len(shape), layer_of(name))
            specs.append(TensorSpec(name, shape, "float32", kind, layer_of(name)))
        return fragment_model(split_tables(specs, fragments) if rule == "balanced" else specs, fragments, rule)

    def tensor_difference(self, joined: MessageHead, learner: int = 0) -> str:
        """Return how the tensors or the data of another copy differ, "" if they do not."""
        shapes = {name: tuple(shape) for name, shape in joined["tensors"].items()}
        for name in sorted(self.tensors.keys() | shapes.keys()):
            if name not in shapes:
                return f"lacks the run's tensor {name}"
            if name not in self.tensors:
                return f"has a tensor {name}, which the run lacks"
            if shapes[name] != self.tensors[name]:
                return f"has {name} of shape {shapes[name]}; the run's is {self.tensors[name]}"
        if joined["frozen_digest"] != self.frozen_digest:
            names = ", ".join(sorted(joined["local"] or self.local)[:3])
            advice = "load them, or make them from one seed"
            if self.start and "start" in joined and find_differing_files(self.start.files, joined["start"]["files"]):
                advice = format_start_advice(self.start, StartState(**joined["start"]))
            return f"has other frozen tensors or buffers than the run ({names}); {advice}"
        if joined.get("splits", []) != self.splits and learner == 0:  # others may take a subset by their number
            return (
                "splits its data differently at each start; give random_split a seeded generator=, or seed the shuffle"
            )
        return ""


def description_path(run: Path) -> Path:
    return initial_path(run).with_name("script.json")


def save_description(run: Path, description: ScriptDescription) -> None:
    write_private(description_path(run), msgspec.json.format(msgspec.json.encode(description), indent=1))


def load_description(run: Path | None) -> ScriptDescription:
    """Return the description of a run's script; `ConfigError` if it is missing or damaged."""
    if run is None:
        raise ConfigError("a script's tensors are in the folder of its run; open the run from there")
    path = description_path(run)
    try:
        content = path.read_bytes()
        check_json_format(path, content, FORMAT)
        description = msgspec.json.decode(content, type=ScriptDescription)
    except (OSError, msgspec.DecodeError) as error:
        raise ConfigError(f"the description of the script, {path}, cannot be read: {error}") from error
    check_known(path, "client revision", description.revision, REVISION)
    return description


def stored_params(run: Path | None) -> dict[str, np.ndarray]:
    """Return the initial weights of a script's run by name, float32."""
    description = load_description(run)
    assert run is not None
    fragmentation = description.cut(description.fragments, description.fragmentation)
    return tensors_by_name(fragmentation, load_initial(run, fragmentation.sizes))


def stored_frozen(run: Path | None) -> dict[str, np.ndarray]:
    """Return the frozen tensors and buffers of a script's run by name, in their own types."""
    return load_frozen(run) if load_description(run).local and run is not None else {}


def as_fragments(
    params: Mapping[str, np.ndarray], description: ScriptDescription, config: RunConfig
) -> list[np.ndarray]:
    """Return whole tensors as the fragments of ``config``, flat float32 (size,)."""
    fragmentation = description.cut(config.fragments, config.fragmentation)
    blocks = cut_blocks(params, [spec.name for spec in fragmentation.tensors])
    return [flatten(blocks, fragmentation.layout(p)) for p in range(config.fragments)]


def present_modules(modules: Mapping[str, str], cwd: str) -> dict[str, str]:
    """Return the recorded SHA-256 of a script's files by their present paths; ``cwd`` is the recorded folder."""
    return {present_path(path, cwd): sha256 for path, sha256 in modules.items()}


def changed_modules(modules: Mapping[str, str], cwd: str) -> list[str]:
    """Return a line for each of a script's files that no longer has its recorded SHA-256."""
    lines = []
    for path, recorded in sorted(present_modules(modules, cwd).items()):
        if not Path(path).is_file():
            lines.append(f"the script's file {path} is gone")
        elif hashlib.sha256(Path(path).read_bytes()).hexdigest() != recorded:
            lines.append(f"the script's file {path} has changed since the run began")
    return lines
