"""A configuration as text, and as the card of a notebook."""

import re
from xml.etree import ElementTree

import workbench as wb
from workbench.config.keys import SETTINGS


def rows_of(config, path):
    card = ElementTree.fromstring(config._repr_html_())
    rows = [["".join(cell.itertext()) for cell in row.findall("td")] for row in card.findall(f"{path}/tr")]
    return [row for row in rows if row]


def test_only_what_differs_from_the_preset_is_unfolded():
    config = wb.preset("lab-4").set({"sync_interval": 8, "inner.learning_rate": 0.02, "quorum": 1})
    assert re.findall(r"([\w.]+)=([\d.]+)", repr(config)) == [("sync_interval", "8"), ("inner.learning_rate", "0.02")]
    assert [row[:3] for row in rows_of(config, "table")] == [
        ["sync_interval", "8", "12"],
        ["inner.learning_rate", "0.02", "0.01"],
    ]
    meanings = {name: meaning for name, _, meaning in rows_of(config, "details/table")}
    assert meanings == {key: setting.help for key, setting in SETTINGS.items()}


def test_a_method_comes_before_the_settings_that_it_changes():
    assert rows_of(wb.preset("lab-4").set(method="diloco"), "table")[0][:2] == ["method", "'diloco'"]


def test_a_group_prints_as_a_call_with_the_documented_names():
    inner = wb.preset("lab-4").inner
    assert "learning_rate=0.01" in repr(inner)
    assert eval(repr(inner), {"InnerConfig": type(inner)}) == inner


def test_labels_and_paths_stay_text():
    text = "<img src=x onerror=alert(1)> & $a$ {0}"
    config = wb.RunConfig().set(preset=text, model_frozen=text)
    assert [row[1] for row in rows_of(config, "table")] == [repr(text)] * 2


def test_a_key_in_a_command_is_hidden():
    config = wb.RunConfig().set(script=["python", "train.py", "--api-key", "open-sesame-1234"])
    for text in (repr(config), config._repr_html_()):
        assert "train.py" in text and "sesame" not in text
