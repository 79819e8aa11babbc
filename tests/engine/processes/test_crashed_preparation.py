"""The cause of a crash while a run is prepared."""

import pytest

from workbench.engine.supervisor.preparation import explain_crash

UNKNOWN_FLAG = "F0109 22:51:35.422825   29761 parse_flags_from_env.cc:234] Unknown flag in XLA_FLAGS: --xla_old=true"


@pytest.mark.parametrize(("how", "error"), [("exit 1", UNKNOWN_FLAG), ("exit 3", "ValueError: no such option")])
def test_the_last_error_in_the_log_is_named(tmp_path, how, error):
    log = tmp_path / "prepare.log"
    assert explain_crash(log, how) == ""

    log.write_text(f"OSError: of an earlier start\n{error}\n")
    assert explain_crash(log, how) == f"the run could not be prepared: {error}; see logs/prepare.log"
    assert explain_crash(log, "SIGKILL") == explain_crash(log, "exit 0") == ""
