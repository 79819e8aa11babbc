"""Equivalents under a known law: a run that is planned for n tokens ends at a loss of 5 - 0.3 log n."""

import math

import pytest

import workbench as wb
from tests.effects.test_differences import DESIGN
from workbench.effects.calibration import is_affordable, shorten_settings
from workbench.effects.equivalents import Calibration
from workbench.effects.store import ArmCurve, ArmPoint


def loss(tokens):
    return 5 - 0.3 * math.log(tokens)


def arm(tokens, noise=0.0, outcome="finished"):
    return ArmCurve(outcome, "simulate", "", [ArmPoint(1, tokens / 100, tokens, loss=loss(tokens) + noise)])


def calibration_of(*shorter):
    return Calibration.from_pairs(
        {number: {"changed": curve, "unchanged": arm(1000)} for number, curve in enumerate(shorter)}
    )


@pytest.mark.parametrize(("tokens", "share"), [(1000, 0.0), (950, 0.05), (600, 0.4), (400, math.nan)])
def test_the_share_is_that_of_the_shorter_run_and_flips_with_the_arms(tokens, share):
    calibration = calibration_of(arm(800, 0.01), arm(800, -0.01))
    assert calibration == pytest.approx((loss(1000), 1000, 10, 0.3))
    assert calibration.convert_to_share(loss(tokens), loss(1000)) == pytest.approx(share, nan_ok=True)
    assert calibration.convert_to_share(loss(1000), loss(tokens)) == pytest.approx(-share, nan_ok=True)


def test_arms_far_from_the_calibrated_loss_have_no_equivalent():
    assert math.isnan(calibration_of(arm(800), arm(800)).convert_to_share(loss(95), loss(100)))


@pytest.mark.parametrize(
    "shorter",
    [
        [],
        [arm(800)],
        [arm(800), arm(800, -0.05)],
        [arm(800, -0.1), arm(800, -0.1)],
        [arm(800), arm(800, outcome="diverged")],
        [arm(1000), arm(1000)],
    ],
    ids=["none", "one", "noisy", "overfitted", "diverged", "not shorter"],
)
def test_pairs_that_show_no_slope_give_no_equivalent(shorter):
    assert math.isnan(calibration_of(*shorter).convert_to_share(loss(950), loss(1000)))


@pytest.mark.parametrize(
    ("forks", "pairs", "expected"),
    [([34], 5, True), ([50], 5, False), ([50, 120], 5, True), ([0], 4, True), ([0], 3, False), ([0], 0, False)],
)
def test_a_calibration_adds_at_most_half(forks, pairs, expected):
    assert is_affordable([DESIGN._replace(fork_merge=fork, last_merge=160) for fork in forks], pairs) == expected


def test_the_schedule_shrinks_with_whatever_ends_the_run():
    config = wb.preset("lab-4")
    assert shorten_settings(config) == {"rounds": 128, "inner.decay_steps": 384}
    assert shorten_settings(config.ending_at(tokens=51_200)) == {"until.tokens": 40_960}
    assert shorten_settings(config.ending_at(seconds=10)) == {"until.seconds": 8}
    own_schedule = config.set({"inner.decay_steps": 100}).ending_at(tokens=51_200)
    assert shorten_settings(own_schedule) == {"until.tokens": 40_960, "inner.decay_steps": 80}
    both = config.set({"rounds": 160, "until.tokens": 51_200})
    assert shorten_settings(both) == {"rounds": 128, "until.tokens": 40_960}
    assert not shorten_settings(config.ending_at(loss=2.5))
