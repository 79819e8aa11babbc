"""Settings as keywords: what editors are told agrees with what the functions accept."""

import functools
import inspect
import pydoc
import re
import subprocess
import sys
from pathlib import Path

import pytest

import workbench as wb
from docs.make.reference.keywords import MODULE, make_module
from workbench.config.aliases import known_key
from workbench.config.keys import GROUPS, live_keys
from workbench.config.keywords import LiveKeywords, RunKeywords
from workbench.config.typed_settings import TYPED

RIGHT_CALLS = """\
from datetime import timedelta
from pathlib import Path
import numpy as np
import workbench as wb
config = wb.preset("lab-4").set(grace="200ms", lr=np.float32(0.1), H=8, period=8, rounds=None, until_tokens=1e6)
config = config.set({"merge.trim": 0.1}, slow=np.ones(4), data_path=[Path("a")], inner={"batch_size": 2})
for rule in ["fresh", "step"]: config.set(eligibility=rule)
interval: int = wb.RunConfig(sync_interval=24).sync_interval
learning_rate: float = config.inner.learning_rate
run = wb.launch("lab-4", "runs/a", grace=0.2, merge=lambda v, w: w @ v, faults={"kind": "kill"})
run.set(grace=timedelta(seconds=1), quorum=2)
wb.effect(run, without="kill")
wb.what_if(wb.train_virtual(config), method="diloco", sync_interval=24)
wb.open_tape(run), wb.resume(run, merge="mean"), wb.replay(run).verify()
"""
WRONG_CALLS = {
    "config.set(quorom=2)": "call-arg",
    'wb.launch(config, learners="four")': "arg-type",
    "wb.train_virtual(config, grase=0.2)": "call-arg",
    "run.set(learners=8)": "call-arg",
    "wb.what_if(run, model_width=64)": "call-arg",
    "wb.effect(run, guard_cosine=[])": "arg-type",
    "wb.lanch(config)": "attr-defined",
    "wb.views.los(run)": "attr-defined",
}


def test_the_generated_module_is_up_to_date():
    is_current = MODULE.read_text(encoding="utf-8") == make_module()
    assert is_current, "run make reference"


@pytest.mark.parametrize(
    ("function", "hints", "keys"), [(wb.RunConfig.set, RunKeywords, TYPED), (wb.Run.set, LiveKeywords, live_keys())]
)
def test_each_setting_is_offered_once_and_each_hinted_keyword_is_a_setting(function, hints, keys):
    parameters = inspect.signature(function).parameters
    offered = {name for name, parameter in parameters.items() if parameter.default is ...}
    assert sorted(known_key(name, TYPED) for name in offered - GROUPS.keys()) == sorted(keys)
    assert offered <= hints.__optional_keys__
    assert {known_key(name, TYPED) for name in hints.__optional_keys__ - GROUPS.keys()} == set(keys)


def test_help_shows_the_signature_as_it_is_written():
    for function in (wb.launch, wb.RunConfig().set):
        text = pydoc.render_doc(function)
        assert "Unpack[RunKeywords]" in text and "heartbeat_s" not in text


def test_a_decorator_or_a_partial_can_bind_settings():
    config = wb.RunConfig()
    bound = inspect.signature(config.set).bind(quorum=2)
    bound.apply_defaults()
    assert bound.arguments == {"changes": None, "values": {"quorum": 2}}
    assert "grace" in inspect.signature(functools.partial(config.set, quorum=2)).parameters


@pytest.mark.timeout(1200)
def test_a_type_checker_marks_exactly_the_wrong_calls(tmp_path):
    source = RIGHT_CALLS + "\n".join(WRONG_CALLS)
    (tmp_path / "calls.py").write_text(source, encoding="utf-8")
    command = [sys.executable, "-m", "mypy", str(tmp_path / "calls.py")]
    report = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True).stdout
    errors = re.findall(r"calls\.py:(\d+): error: .*\[([\w-]+)\]$", report, re.MULTILINE)
    assert {source.splitlines()[int(line) - 1]: code for line, code in errors} == WRONG_CALLS
