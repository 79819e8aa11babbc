"""Flags of the protocol's rules: each stored revision number keeps its meaning."""

import re
from pathlib import Path

import msgspec
import pytest

import workbench
from tests.protocol.syncer_harness import config_of, fixed_of, settings_book_of
from workbench.protocol import rules
from workbench.protocol.syncer.machine import new_state
from workbench.protocol.syncer.state import SyncerState

INTRODUCED = {
    1: {"limits_wait_for_stragglers", "pulls_after_grace", "times_from_last_pull", "remedies_measure_link"},
    2: {"checkpoint_needs_learner"},
    3: {"renews_corrupt_state", "withholds_corrupt_state", "skips_suspect_donors", "quarantine_renews_state"},
    4: {"detects_slow_links"},
    5: {"quorum_counts_admitted"},
    6: {"merges_late_contributions", "records_age_of_drops", "passes_merge_options", "adapts_fold_to_reference"},
    7: {"rotates_batch_remainder", "awaits_lock_step_learners"},
    8: {"remedies_name_late_merges"},
    9: {"lead_awaits_update"},
    10: {"near_learners_bound_pace"},
    11: {"drains_link_backlog"},
    12: {"steps_on_received_weights"},
    13: {
        "checkpoint_outlasts_late",
        "checkpoint_in_background",
        "checkpoint_at_stop",
        "tries_older_checkpoints",
        "keeps_request_numbers",
        "adopts_after_sending",
    },
    14: {"withholds_last_update", "ends_with_loop", "copies_unanswered_only", "saves_carried_state"},
    15: {
        "gathers_contributions",
        "copies_reached_only",
        "waits_while_bytes_flow",
        "cancels_abandoned_states",
        "states_in_background",
    },
    16: {"spreads_state_requests"},
    17: {"renews_optax_state"},
    18: {
        "pulls_all_clean",
        "replaces_silent_donor",
        "awaits_flowing_part",
        "waits_for_encoding",
        "avoids_narrow_donors",
    },
    19: {"awaits_checkpoint_reader"},
    20: {
        "policies_steer",
        "records_progress",
        "keeps_trigger_variables",
        "restores_summaries",
        "triggers_see_losses",
        "guards_first_norms",
    },
    21: {"keeps_eval_params"},
    22: {"counts_kept_steps", "tells_time", "tells_row_learner"},
    23: {"measures_budgets"},
    24: {"donates_before_due_fold"},
    25: {"ignores_unset_target_loss"},
    26: {"awaits_loading_learners"},
    27: {"refuses_unused_rate"},
    28: {"gates_merges"},
    29: {"reports_held_updates", "awaits_heartbeats"},
    30: {"pays_logical_exchange"},
    31: {"omits_peer_params", "sends_states_directly"},
}
"""Flags by the revision that sets them. Journals store these numbers, so a row never changes."""


def flags_set(revision):
    return {name for name, is_set in vars(rules.flags_of(revision)).items() if is_set}


@pytest.mark.parametrize("revision", range(rules.NEWEST + 1))
def test_a_revision_sets_its_flags_and_all_earlier_ones(revision):
    assert flags_set(revision) == {name for since in range(1, revision + 1) for name in INTRODUCED[since]}


def test_a_new_run_has_every_flag():
    assert flags_set(rules.NEWEST) == set(vars(rules.flags_of(rules.FIRST)))


def test_a_state_stores_the_number_and_derives_the_flags():
    config = config_of()
    stored = msgspec.msgpack.encode(new_state(fixed_of(config), settings_book_of(config), 4))
    fields = msgspec.msgpack.decode(stored)
    assert fields["rules"] == 4 and "flags" not in fields
    state = msgspec.msgpack.decode(stored, type=SyncerState)
    assert state.flags.detects_slow_links and not state.flags.quorum_counts_admitted


def test_the_source_reads_every_flag_and_compares_no_revision():
    files = Path(workbench.__file__).parent.rglob("*.py")
    source = "\n".join(path.read_text(encoding="utf-8") for path in files if path != Path(rules.__file__))
    assert flags_set(rules.NEWEST) <= set(re.findall(r"\.flags\.(\w+)", source))
    assert re.findall(r"state\.rules *(?:[<>]|[=!]=).*", source) == []
