"""Presets and methods do what `pin.py` recorded."""

import json
import lzma
import tomllib

import pytest

from tests.released import pin
from tests.released.surface import missing

PINNED = json.loads(lzma.decompress(pin.PINNED.read_bytes()))


@pytest.mark.parametrize("method", PINNED["configs"])
def test_each_preset_with_a_method_keeps_its_settings(method):
    for preset, text in PINNED["configs"][method].items():
        assert missing(tomllib.loads(text), tomllib.loads(pin.config_text(preset, method)), preset) == []


@pytest.mark.parametrize("method", PINNED["digests"])
def test_a_method_under_faults_keeps_its_schedule_and_weights(method, tmp_path):
    digests = pin.digests(method, tmp_path)
    assert digests["schedule"] == PINNED["digests"][method]["schedule"]
    if pin.environment() == PINNED["environment"]:
        assert digests["weights"] == PINNED["digests"][method]["weights"]
