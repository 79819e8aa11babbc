"""Settings as keywords: what editors are told agrees with what the functions accept."""

import functools
import inspect
import pydoc

import pytest

import workbench as wb
from docs.make.reference.keywords import MODULE, make_module
from workbench.config.aliases import known_key
from workbench.config.keys import GROUPS, live_keys
from workbench.config.keywords import LiveKeywords, RunKeywords
from workbench.config.typed_settings import TYPED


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
