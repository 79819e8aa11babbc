"""A checkpoint's number is accepted under today's keyword and under the released one."""

import pytest

import workbench as wb
from workbench.utils.released_keywords import resolve_checkpoint


@pytest.mark.parametrize("number", [None, 0, 3])
def test_either_keyword_gives_the_checkpoint(number):
    assert resolve_checkpoint(checkpoint=number, snapshot=None) == number
    assert resolve_checkpoint(checkpoint=None, snapshot=number) == number


@pytest.mark.parametrize(
    ("name", "arguments"), [("resume", []), ("load_weights", []), ("sample", ["prompt"]), ("export", ["hf", "out"])]
)
def test_two_different_checkpoints_are_refused(name, arguments, tmp_path):
    with pytest.raises(wb.ConfigError) as refusal:
        getattr(wb, name)(tmp_path, *arguments, checkpoint=1, snapshot=2)
    assert (refusal.value.code, refusal.value.key) == ("conflict", "checkpoint")


def test_a_text_is_refused(tmp_path):
    with pytest.raises(wb.ConfigError) as refusal:
        wb.load_weights(tmp_path, checkpoint="latest")
    assert refusal.value.key == "checkpoint"
