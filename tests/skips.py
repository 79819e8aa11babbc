"""Plugin that fails a skipped test in CI, unless the skip is expected: a missing tool must not switch a guard off."""

import os
import re

import pytest

OF_THE_MACHINE = "cpu_features|machine|visible_cores|openblas_coretype|jax|jaxlib|flax|optax|numpy|numba"
"""Entries of a fingerprint that the tests do not choose. They do choose threads and XLA's flags."""
EXPECTED = (
    rf"values agree, but bits were not compared: they were recorded with other (({OF_THE_MACHINE})(, )?)+",
    r"all tests skipped by \+SKIP option",  # examples in docstrings that need the reader's run
    "one core cannot be kept apart",
    "there is no accelerator here that JAX uses",
)
"""Patterns of the reasons for which CI may skip a test."""


def fail_if_unexpected(report):
    if not os.environ.get("CI") or not report.skipped or hasattr(report, "wasxfail"):
        return report
    reason = report.longrepr[2].removeprefix("Skipped: ")
    if not any(re.fullmatch(pattern, reason) for pattern in EXPECTED):
        report.outcome = "failed"
        report.longrepr = f"unexpected skip: {reason}\nInstall what is missing in .ci/tools, or list it in {__name__}."
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    return fail_if_unexpected((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report():
    return fail_if_unexpected((yield))
