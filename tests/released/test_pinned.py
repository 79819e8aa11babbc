"""Presets and methods do what `pin.py` recorded."""

import json
import lzma
import tomllib

import numpy as np
import pytest
from packaging.version import Version

from tests.released import pin
from tests.released.comparisons import assert_weights_agree, require_recorded_environment
from tests.released.surface import ADDED_CHECKPOINTS, missing
from tests.test_installed import locked_versions
from workbench.config.methods import METHODS
from workbench.config.presets import PRESETS
from workbench.host.libraries import LIBRARIES

PINNED = json.loads(lzma.decompress(pin.PINNED.read_bytes()))


@pytest.mark.parametrize("method", PINNED["configs"])
def test_each_preset_with_a_method_keeps_its_settings(method):
    for preset, text in PINNED["configs"][method].items():
        pinned = tomllib.loads(text)
        if pinned.get("snapshot_every") == 0 and (added := ADDED_CHECKPOINTS.get(f"/{preset}/checkpoint_every")):
            # A method converts the interval to its own merges, as it does the length of the run.
            pinned["snapshot_every"] = round(added[1] * pinned["rounds"] / PRESETS[preset]["rounds"])
        assert missing(pinned, tomllib.loads(pin.config_text(preset, method)), preset) == []


def test_every_method_is_pinned():
    assert PINNED["digests"].keys() == METHODS.keys()
    assert PINNED["earlier"].keys() == {name for name, method in METHODS.items() if method.earlier}


@pytest.mark.parametrize("package", [name for name in LIBRARIES if name in PINNED["environment"]])
def test_the_pins_were_recorded_with_the_locked_libraries(package):
    """Otherwise no machine would compare their bits."""
    assert Version(PINNED["environment"][package]) == locked_versions()[package]


def assert_as_pinned(run, table, method):
    digests = pin.digests(run)
    assert digests["schedule"] == PINNED[table][method]["schedule"]
    with np.load(pin.PINNED_WEIGHTS) as weights:
        assert_weights_agree(run, weights[f"{table}.{method}"])
    require_recorded_environment(PINNED["environment"])
    assert digests["weights"] == PINNED[table][method]["weights"]


@pytest.mark.parametrize("method", PINNED["digests"])
def test_a_method_under_faults_keeps_its_schedule_and_weights(method, tmp_path):
    assert_as_pinned(pin.train(method, tmp_path), "digests", method)


@pytest.mark.parametrize("method", PINNED["earlier"])
def test_the_settings_of_an_earlier_release_give_its_schedule_and_weights(method, tmp_path):
    assert_as_pinned(pin.train(method, tmp_path, pin.list_earlier_settings(method)), "earlier", method)
