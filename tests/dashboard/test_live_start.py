"""The start page's choice of a situation."""

from types import SimpleNamespace

import pytest

import workbench as wb
from workbench.dashboard.new.questions import QUESTIONS
from workbench.dashboard.start.live_start import LiveStart
from workbench.faults.situations import ADVICE, find_advice


@pytest.mark.parametrize("name", ADVICE)
def test_the_page_starts_the_situation_that_python_has_under_that_name(name):
    site = SimpleNamespace(tiny=QUESTIONS["run"].config.ending_at(seconds=60), launch=lambda *arguments: arguments)
    start = LiveStart(SimpleNamespace(site=site), browser=None, is_primary=True)
    start.menu.value = name
    config, _stem, faults = start._launch()

    situation = wb.situation(name)
    assert situation.advice in start.hint.object
    assert find_advice(config, faults.scenario) == situation.advice
    length = {key: getattr(situation.config, key) for key in ("rounds", "until", "machine")}
    assert {**vars(config), **length} == vars(situation.config)
