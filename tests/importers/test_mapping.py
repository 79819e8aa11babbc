import pytest

from tests.importers.dialects import EVENTS_MAP
from workbench.config import ConfigError
from workbench.importers.field_map import KEYS, map_of


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("time = ", "is not TOML"),
        ('time = "t"', "lacks step"),
        (EVENTS_MAP.replace("tokens =", "token ="), "unknown key 'token'; nearest: tokens; allowed: time, replica"),
        (EVENTS_MAP.replace('"t"', "3"), r"time = 3;.*field"),
        (EVENTS_MAP.replace('"ms"', '"min"'), "duration_unit = 'min'; allowed: s, ms, us, ns"),
        (EVENTS_MAP.replace("[step_when]", "[sync_if]"), "unknown key 'sync_if'"),
        (EVENTS_MAP.replace('event = "step"', "event = [1]"), r"step_when = {'event': \[1\]}; expected a table"),
    ],
)
def test_invalid_log_maps_are_refused(text: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        map_of(text)


def test_every_key_is_documented() -> None:
    for name in map_of(EVENTS_MAP).__dataclass_fields__:
        assert name in KEYS
