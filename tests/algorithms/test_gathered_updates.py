"""Contributions as the difference to a version: the bits that they give, and damaged ones."""

from functools import partial

import numpy as np
import pytest

from workbench.algorithms import codecs
from workbench.algorithms.context import EncodeContext
from workbench.algorithms.digest import digest
from workbench.algorithms.fragment_slots import RuleMemory
from workbench.algorithms.fragments import Fragmentation, TensorSpec
from workbench.algorithms.gathered_updates import build_update_payload, repeat_merge
from workbench.algorithms.recent_differences import RecentDifferences
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.algorithms.update_coding import follow_differences
from workbench.config.registry import complete
from workbench.protocol.actions import Merge

TENSORS = (
    TensorSpec("matrix", (64, 96), "float32", "matrix"),
    TensorSpec("bias", (96,), "float32", "vector"),
    TensorSpec("mean", (8,), "float32", "statistic"),
)
FRAGMENTATION = Fragmentation(TENSORS, (0, 0, 0), 1)
LAYOUT = FRAGMENTATION.layout(0)
THETA = np.random.default_rng(0).standard_normal(LAYOUT.size, np.float32)
SPARSE = ("scaled_topk",) * 3


def new_syncer():
    return SyncerArithmetic(FRAGMENTATION, [THETA], gathered=RuleMemory())


def merge_once(syncer, codec_names=SPARSE, weights=(1.0, 2.0, 0.7), ages=(0, 0, 0), gathers=True, **changes):
    """Merge and commit random contributions; return the merge's metrics, and the payloads by learner."""
    version = syncer.version(0)
    arrived = []
    payloads = []
    rng = np.random.default_rng(version)
    ctx = EncodeContext(LAYOUT.names, LAYOUT.shapes, LAYOUT.kinds, 0, 0, 0, 0)
    for name, age in zip(codec_names, ages, strict=True):
        codec = complete("codecs", "codec", name)
        base = syncer.anchor(0, version - age)
        values = base + np.float32(0.01) * rng.standard_normal(LAYOUT.size, np.float32)
        payloads.append(codecs.encode_contribution(0, values, base, codec, b"", ctx).payload)
        arrived.append(syncer.check_payload(0, payloads[-1], codec, version - age, digest(payloads[-1])).arrived)
    settings = {"merge": "nonzero_mean", "outer": "sgd", "outer_learning_rate": 0.7} | changes
    settings["merge"] = complete("aggregators", "merge", settings["merge"])
    bases = [version - age for age in ages]
    order = Merge(
        round=version + 1,
        fragment=0,
        version=version + 1,
        learners=[0, 1, 2],
        handles=[],
        weights=list(weights),
        base_versions=bases,
        settings=settings,
        fresh_outer=False,
        gathers=gathers,
    )
    outcome = syncer.carry_out(order, arrived)
    syncer.commit(0, version + 1)
    return outcome.measures, payloads


def followed(payload, base=THETA, base_version=0, own_payloads=()):
    merge = partial(repeat_merge, 0, LAYOUT, None, {digest(own): own for own in own_payloads})
    return follow_differences(0, base, base_version, payload, merge)


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"merge": "rda"},
        {"merge": "trimmed_mean", "scale": 0.5},
        {"merge": "sender_mean", "codec_names": ("dct_topk",) * 3},
        {"merge": "mean", "codec_names": ("bf16", "int4", "topk")},
        {"weights": (1.0, 0.0, 3.0)},
    ],
    ids=str,
)
def test_a_learner_gets_the_syncers_bits_from_the_contributions_of_several_versions(changes):
    syncer = new_syncer()
    differences = []
    for _ in range(3):
        metrics, _ = merge_once(syncer, **changes)
        differences.append(syncer.difference(0))
        assert metrics["update_bytes"] == differences[-1].nbytes < metrics["whole_bytes"]
    theta, version = followed(np.concatenate(differences))
    assert (version, theta.tobytes()) == (3, syncer.theta(0).tobytes())


def test_a_contributor_needs_only_the_payloads_of_the_others():
    syncer = new_syncer()
    recent = RecentDifferences()
    metrics, payloads = merge_once(syncer)
    recent.add(0, 1, syncer.difference(0), THETA.nbytes)
    for learner, own_bytes in metrics["gathered_bytes"]:
        nbytes = metrics["update_bytes"] - own_bytes
        payload = build_update_payload(recent, 0, 0, 1, nbytes, learner)
        assert (own_bytes, payload.nbytes) == (payloads[learner].nbytes, nbytes)
        assert followed(payload, own_payloads=[payloads[learner]])[0].tobytes() == syncer.theta(0).tobytes()
        with pytest.raises(ValueError):
            followed(payload, own_payloads=[payloads[learner - 1]])


@pytest.mark.parametrize(
    "changes",
    [
        {"outer": "nesterov"},
        {"ages": (0, 1, 0)},
        {"codec_names": ("bf16",) * 3},
        {"codec_names": ("f32", "topk", "topk")},
        {"gathers": False},
    ],
    ids=str,
)
def test_a_merge_that_a_learner_cannot_repeat_or_that_saves_nothing_has_no_difference(changes):
    syncer = new_syncer()
    merge_once(syncer)
    assert merge_once(syncer, **changes)[0] == {}
    assert syncer.difference(0).size == 0


def test_no_damage_gives_other_bits():
    syncer = new_syncer()
    merge_once(syncer)
    difference = syncer.difference(0)
    refused = 0
    for place in range(0, difference.size, 7):
        damaged = difference.copy()
        damaged[place] ^= 0x10
        for payload in (damaged, difference[:place]):
            try:
                assert followed(payload)[0].tobytes() == syncer.theta(0).tobytes()  # padding, or a setting that is idle
            except ValueError:
                refused += 1
    assert refused > difference.size // 7
    with pytest.raises(ValueError):
        followed(difference, base=THETA + np.float32(1e-3))
