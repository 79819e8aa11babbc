"""Surface and answers that `freeze.py` recorded of each release, by commit."""

import json
import lzma
from pathlib import Path

from packaging.version import Version

FROZEN = {
    path.parent.name: json.loads(lzma.decompress(path.read_bytes()))
    for path in sorted(Path(__file__).parent.glob("*/frozen.json.xz"))
}
BEFORE_VERSIONS = ("1d7b9eb", "b06c32c")
"""Releases that were frozen without their version, from the oldest on."""
IN_ORDER = [
    *BEFORE_VERSIONS,
    *sorted(FROZEN.keys() - BEFORE_VERSIONS, key=lambda commit: Version(FROZEN[commit]["version"])),
]
NEWEST = IN_ORDER[-1]
RUNS = [(commit, run) for commit in IN_ORDER for run in FROZEN[commit]["replay"]]
IN_NEW_FORMAT = (
    ("5bbe941", "faults"),  # checkpoints with a history
    ("b31f7801", "faults"),  # checkpoints as safetensors
)
"""Runs whose files are new to a replay or a resume, although their weights may not be."""
ONLY_OPENED = ("adel_fl", "adloco", "collapipe", "decoupled", "diloco", "local_sgd", "moe", "streaming_diloco", "vit")
"""Runs of ``b06c32c`` whose model, or whose kind of method, another frozen run replays."""


def find_repeats():
    """Return the runs that end in the same weights as their namesake of an earlier release."""
    seen = set()
    repeats = []
    for commit, run in RUNS:
        outcome = (run, FROZEN[commit]["replay"][run]["json"]["final_digest"])
        if outcome in seen and (commit, run) not in IN_NEW_FORMAT:
            repeats.append((commit, run))
        seen.add(outcome)
    return repeats


REPEATS = find_repeats()
REPEATS += [("b06c32c", method) for method in ONLY_OPENED]
ORIGINALS = [pair for pair in RUNS if pair not in REPEATS]
