"""Only declared caveats can be made."""

import pickle
import re
from pathlib import Path

import pytest

import workbench
from workbench.reporting.caveat import CODES, Caveat


def test_an_undeclared_caveat_cannot_be_made() -> None:
    with pytest.raises(ValueError, match="too_long"):
        Caveat("too_long", "text")


def test_a_caveat_is_a_pair_of_code_and_text() -> None:
    caveat = Caveat("too_short", "text")
    assert dict([caveat]) == {"too_short": "text"}
    assert caveat._asdict() == {"code": "too_short", "text": "text"}
    assert pickle.loads(pickle.dumps(caveat)) == caveat


def test_every_code_in_the_source_is_declared_once() -> None:
    """A rare caveat would otherwise fail only when a user meets it."""
    sources = [path.read_text(encoding="utf-8") for path in Path(workbench.__file__).parent.rglob("*.py")]
    used = {code for source in sources for code in re.findall(r'\bCaveat\(\s*"(\w+)"', source)}
    assert used and used <= set(CODES)
    assert len(set(CODES)) == len(CODES)
