"""The times of real uploads under TCP Reno tell a shared link from unequal links of the learners.

``reno_uploads.json`` has one window of four learners for each case, with the model of ``bench_syncer_link`` and links
that ``tc tbf`` narrowed. An upload is its beginning [ms], its end [ms] and its bytes.
"""

import json
from pathlib import Path

import pytest

from workbench.config import RunConfig, flatten
from workbench.health.bottleneck import find_syncer_bottleneck
from workbench.health.links import MeasuredLink, Passage

UPLOADS = json.loads(Path(__file__).with_name("reno_uploads.json").read_text())


def find_bottleneck(case):
    links = {}
    for learner, rows in enumerate(UPLOADS[case]):
        uploads = [Passage(1e6 * began_ms, 1e6 * ended_ms, nbytes, True) for began_ms, ended_ms, nbytes in rows]
        links[learner] = MeasuredLink(0.3, uploads[-1].bytes_per_s, 4.0, 4.0, uploads=uploads)
    return find_syncer_bottleneck(links, flatten(RunConfig()), injected_limits=[])


def test_a_link_that_tcp_shares_unequally_is_the_syncers():
    """Two learners get about 155 kB/s for half of the time, and two 85 kB/s throughout. The link carries 356 kB/s."""
    bottleneck = find_bottleneck("shared")
    assert (bottleneck.learners, bottleneck.is_inferred) == ({0, 1, 2, 3}, True)
    assert bottleneck.bytes_per_s == pytest.approx(356e3, rel=0.07)


def test_a_link_whose_shares_even_out_is_the_syncers():
    assert find_bottleneck("drifting").bytes_per_s == pytest.approx(178e3, rel=0.12)


def test_unequal_links_that_are_mostly_busy_at_once_are_the_learners_own():
    """The links carry 71, 98, 124 and 160 kB/s, under a quorum of 1."""
    assert find_bottleneck("own") is None
