"""A failing schedule becomes a small one that fails alike, and one line runs it again."""

import shlex

import pytest

from tests.virtual.fuzz.bug_injection import planted
from workbench.cli.main import main
from workbench.protocol.syncer import restart
from workbench.virtual.fuzz import fuzzer, random_schedules

QUICK = 0
"""First seed that fails because its syncer is killed."""
LINE = "        note_step(state, member, record)\n"
BUG = "        kept = member.last_step; note_step(state, member, record); member.last_step = kept\n"
BROKEN_INVARIANT = "8: own steps"


def test_a_failure_shrinks_to_what_it_needs(capsys: pytest.CaptureFixture[str]) -> None:
    with planted(restart, LINE, BUG):
        seed = next(seed for seed in range(QUICK, 60) if BROKEN_INVARIANT in fuzzer.run_seed(seed).failure)
        (failure,) = fuzzer.explore(1, seed).failures
        words = shlex.split(failure.command)
        small = random_schedules.parse_schedule(words[-1])
        kinds = [fault.kind for fault in small.faults] + ["crash"] * len(small.crashes)
        assert len(kinds) <= 3, "a syncer restart, and a learner that starts anew once or twice"
        assert "kill_syncer" in kinds and {"kill", "exit", "crash"} & set(kinds)
        assert main(words[1:]) == 1
        assert BROKEN_INVARIANT in capsys.readouterr().out
    assert main(words[1:]) == 0
