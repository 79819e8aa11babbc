"""Comparisons with recorded results: values on every machine, and bits in the environment that recorded them."""

import math
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import workbench as wb
from tests.released.surface import with_keys_of
from workbench.engine.run_files import read_config
from workbench.training.devices.environment import fingerprint

WEIGHTS_TOLERANCE = 5e-5
"""Largest absolute difference of a param. Code for SSE4.2 in place of AVX2 moves none by more than 1.5e-5."""
QUANTIZED_RMS = 1e-3
"""Largest root mean square difference of params behind a lossy codec, which turns a last bit into a whole level."""
ANSWER_TOLERANCE = 1e-5
"""Largest difference of a loss or a norm in another environment, relative or absolute."""
REPLAY_TOLERANCE = 1e-5
"""Largest relative difference of any loss or norm in a replay, for runs that store no final weights."""
QUANTIZED_REPLAY_TOLERANCE = 3e-3
"""The same behind a lossy codec."""
BITS = ("bit_exact", "final_digest", "first_difference", "difference", "match", "largest_relative_difference")
"""Keys of answers that hang off the environment."""
CORRECTED = ("eval_batches", "merged_again_s", "merges_missed", "time_s", "reached", "curves")
"""Keys whose values were wrong.

A default; a learner that counted as back with the first merge of what it had sent before the fault; the time of an
evaluation instead of its weights; and losses between evaluations on straight lines.
"""


def environment_changes(recorded):
    """Return the names of the entries in which this process differs from a fingerprint, or from that of a run."""
    if not isinstance(recorded, Mapping):
        recorded = wb.open_tape(recorded).attrs["fingerprint"]
    here = fingerprint()
    return sorted(name for name, value in recorded.items() if name != "code" and here.get(name) != value)


def require_recorded_environment(recorded):
    """End a test as skipped where it cannot compare bits. Call it after every check that holds on any machine."""
    if changes := environment_changes(recorded):
        pytest.skip(f"values agree, but bits were not compared: they were recorded with other {', '.join(changes)}")


def flat(params):
    """Return all params as one vector, in the order of their names."""
    return np.concatenate([params[name].ravel() for name in sorted(params)])


def assert_weights_agree(run, weights):
    """Compare the stored final params of a run with a `flat` vector."""
    differences = np.abs(flat(wb.load_weights(run, trust=True).params) - weights)
    message = f"params differ by up to {differences.max():.1e}, and by {np.median(differences):.1e} in the median"
    config = read_config(Path(run))
    if config.codec == config.update_codec == "f32":
        assert differences.max() <= WEIGHTS_TOLERANCE, message
    else:
        assert np.median(differences) <= WEIGHTS_TOLERANCE, message
        assert np.sqrt(np.mean(differences**2)) <= QUANTIZED_RMS, message


def unlike(old: Any, new: Any, bits: bool, where: str = "", tolerance: float = ANSWER_TOLERANCE) -> Iterator[str]:
    """Places at which an answer is not what it was; more keys are no harm, and sentences may say it otherwise."""
    if isinstance(old, Mapping) and isinstance(new, Mapping):
        for key, value in with_keys_of(old, new).items():
            if key not in new:
                yield f"{where}/{key} is gone"
            elif where.endswith("/dims") and new[key] >= value:
                continue  # more causes of lost time, for example
            elif key != "environment" and key not in CORRECTED and (bits or key not in BITS):
                yield from unlike(value, new[key], bits, f"{where}/{key}", tolerance)
    elif isinstance(old, list) and isinstance(new, list):
        if len(old) == len(new):
            for number, (item, other) in enumerate(zip(old, new, strict=True)):
                yield from unlike(item, other, bits, f"{where}/{number}", tolerance)
            return
        left = iter(new)
        if not all(any(not list(unlike(item, other, bits, where, tolerance)) for other in left) for item in old):
            yield f"{where}: {len(old)} have become {len(new)}, not only with more between them"
    elif isinstance(old, float) and isinstance(new, int | float) and not isinstance(new, bool):
        if math.isnan(old) and math.isnan(new):
            return
        if not math.isclose(old, new, rel_tol=1e-6 if bits else tolerance, abs_tol=1e-9 if bits else tolerance):
            yield f"{where}: {old} has become {new}"
    elif isinstance(old, str) and isinstance(new, str) and " " in old:
        return
    elif old != new:
        yield f"{where}: {old!r} has become {new!r}"


def without_decisions(replay_json: dict) -> dict:
    """Return a release's answer to ``replay --json`` as it is for earlier rules, whose decisions are not checked."""
    unchecked = dict.fromkeys(["machines_agree", "machine_records", "machines_first_difference"])
    expected = replay_json | unchecked | {"has_earlier_rules": True}
    if "not_checked" in expected and "protocol" not in expected["not_checked"]:
        expected["not_checked"] = [*expected["not_checked"], "protocol"]
    return expected
