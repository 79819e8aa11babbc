"""Tiers of the tests: which tests `make test` runs, and which ones `make test-rest` or `make test-slow`.

A test's tier follows from the fixtures that it requests, directly or through other fixtures.  All other tests
are quick, unless `LONG` lists them or they are marked ``slow``.

An entry of a table is a folder, a file, a test or one case of a test, written as pytest prints it.  To tune
the tables, read the durations that each target of the Makefile writes to ``build/test-reports``.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise

import pytest

TIERS = ("slow", "notebook", "browser", "processes", "long", "quick")
"""Markers of the tiers, from the most expensive to the cheapest."""
MARKER_OF_FIXTURE = {"kernel": "notebook", "browser": "browser", "real_processes": "processes"}

LONG = (
    # Every frozen run, method and built-in part
    "tests/released/test_frozen.py",
    "tests/released/test_pinned.py::test_a_method_under_faults_keeps_its_schedule_and_weights",
    "tests/released/test_pinned.py::test_the_settings_of_an_earlier_release_give_its_schedule_and_weights",
    "tests/released/test_stored_runs.py",
    "tests/released/test_surface.py",
    "tests/replay/test_any_step_pace.py",
    "tests/replay/test_async_methods.py",
    "tests/replay/test_coordination.py",
    "tests/replay/test_loss_gain.py",
    "tests/replay/what_if/test_comparisons.py",
    "tests/replay/test_rolled_back_runs.py",
    "tests/replay/test_every_algorithm.py",
    "tests/virtual/test_compressed_methods.py",
    "tests/virtual/test_related_methods.py",
    # Several trained runs in each test
    "tests/analysis/compare/test_caveats.py",
    "tests/analysis/run_sets/test_open_runs.py",
    "tests/analysis/test_evaluation_points.py",
    "tests/cli/test_inspect.py",
    "tests/dashboard/test_demo.py::test_a_what_if_about_the_kill_starts_at_the_checkpoint",
    "tests/cli/test_what_if.py",
    "tests/dashboard/test_comparison_html.py",
    "tests/dashboard/test_studies.py",
    "tests/datasets/test_leaks.py",
    "tests/docs/test_extending.py",
    "tests/docs/test_findings_runs.py",
    "tests/sweeps/test_study_runs.py",
    "tests/replay/test_audit.py",
    "tests/replay/test_custom_parts.py",
    "tests/replay/test_from_checkpoint.py",
    "tests/replay/test_gathered_updates.py",
    "tests/replay/test_global_batch.py",
    "tests/replay/test_gradient_payload.py",
    "tests/replay/test_random_runs.py",
    "tests/replay/test_recovery.py",
    "tests/replay/test_rules.py",
    "tests/replay/test_session.py",
    "tests/replay/test_standalone_child.py",
    "tests/replay/test_streaming_diloco.py",
    "tests/replay/test_update_codec.py",
    "tests/replay/what_if/test_arithmetic.py",
    "tests/replay/what_if/test_branch.py",
    "tests/replay/what_if/test_from_checkpoint.py",
    "tests/replay/what_if/test_plan.py",
    "tests/effects/test_effect.py",
    "tests/replay/what_if/test_method_change.py",
    "tests/replay/what_if/test_model_of_time.py",
    "tests/replay/what_if/test_real_parent.py",
    "tests/replay/what_if/test_recovery_and_checkpoints.py",
    "tests/replay/what_if/test_schedule.py",
    "tests/replay/what_if/test_stale_runs.py",
    "tests/scripts/test_failures.py",
    "tests/scripts/test_length.py",
    "tests/scripts/test_loop_end.py",
    "tests/scripts/test_lost_state.py",
    "tests/scripts/test_own_state.py",
    "tests/scripts/test_virtual.py",
    "tests/sweeps/test_failed_cells.py",
    "tests/sweeps/test_sweep.py",
    "tests/virtual/test_data_parallel_equivalence.py",
    "tests/virtual/test_resuming.py",
    # Models and optimisers that XLA compiles for these tests alone
    "tests/cli/test_doctor_target.py",
    "tests/datasets/test_bos.py",
    "tests/datasets/test_runs.py",
    "tests/exporters/test_model_export.py",
    "tests/inference/test_source_settings.py",
    "tests/models/test_decoder.py",
    "tests/models/test_experts.py",
    "tests/models/test_flash_attention.py",
    "tests/models/test_pretrained.py",
    "tests/training/test_accelerated_step.py",
    "tests/training/test_attention.py",
    "tests/training/test_cpu_options.py",
    "tests/training/test_custom_loss_and_data.py",
    "tests/training/test_custom_models.py",
    "tests/training/test_flax_idioms.py",
    "tests/training/test_frozen.py",
    "tests/training/test_lowering.py",
    "tests/training/test_model_kinds.py",
    "tests/training/test_optax_inner.py",
    # Many schedules, states or events
    "tests/cluster_sim/test_tapes.py",
    "tests/model_checking/test_search.py",
    "tests/replay/test_columns.py",
    "tests/sweeps/test_setting_routes.py",
    "tests/tape/causality/test_causality.py",
    "tests/tape/causality/test_state_at.py",
    "tests/tape/checkpoints/test_resume_checks.py",
    "tests/tape/test_reader.py",
    "tests/tape/test_recorder.py",
    "tests/tape/test_slices.py",
    "tests/virtual/fuzz/test_coordinated_schedules.py",
    "tests/virtual/fuzz/test_fuzzer.py",
    "tests/virtual/fuzz/test_injected_bugs.py",
    "tests/virtual/fuzz/test_narrow_schedules.py",
    "tests/virtual/fuzz/test_shrinking.py",
    "tests/virtual/test_concurrent_steps.py",
    "tests/virtual/test_corruption_recovery.py",
    "tests/virtual/test_failed_runs.py",
    "tests/virtual/test_late_merges.py",
    "tests/virtual/test_paper_goodput.py",
    "tests/virtual/test_published_code.py",
    "tests/virtual/test_slow_links.py",
    "tests/virtual/test_stops.py",
    "tests/virtual/test_storm.py",
    # Several files, each with its figures
    "tests/cli/test_export.py",
    "tests/views/test_figures.py",
    "tests/views/test_sharing.py",
    "tests/views/test_timeline_output.py",
    # A build of the whole manual
    "tests/docs/test_site.py",
)
"""Tests that start no real run, but compute too long for `make test`."""

REPRESENTATIVES = (
    # The real kill-and-replay, and the browser test
    "tests/test_real_run.py",
    "tests/dashboard/test_live_in_browser.py::test_a_killed_learner_is_gone_and_shown_as_down",
    # Samples of LONG
    "tests/released/test_frozen.py::test_names_flags_settings_and_tables_stay",
    "tests/released/test_frozen.py::test_a_run_replays_as_recorded[5bbe941-faults]",
    "tests/released/test_frozen.py::test_a_run_that_was_cut_off_resumes[5bbe941-faults]",
    "tests/released/test_pinned.py::test_a_method_under_faults_keeps_its_schedule_and_weights[decoupled]",
    "tests/replay/test_every_algorithm.py::test_a_method_goes_on_after_a_loss_and_replays[decoupled]",
    "tests/replay/test_random_runs.py::test_a_random_run_replays_in_journal_order_and_in_another[1]",
    "tests/replay/what_if/test_arithmetic.py::test_numeric_faults_that_are_gone_leave_what_a_run_without_them_gives",
    "tests/scripts/test_virtual.py::test_diloco_equals_a_plain_implementation",
    "tests/virtual/fuzz/test_fuzzer.py::test_a_seed_that_failed_once",
)
"""Tests that `make test` runs although their tier is an expensive one."""

WITHOUT_CLUSTER = (
    "tests/algorithms",
    "tests/analysis/test_gpu_compile.py",
    "tests/analysis/test_new_metric.py",
    "tests/cli/test_doctor.py",
    "tests/cli/test_interrupted_runs.py",
    "tests/compat/test_import_paths.py",
    "tests/config/test_declarations.py",
    "tests/config/test_stored_method.py",
    "tests/dashboard/test_start_warnings.py",
    "tests/datasets/test_formats.py",
    "tests/datasets/test_records.py",
    "tests/datasets/test_saved.py",
    "tests/datasets/test_token_cache.py",
    "tests/docs/test_custom_models.py",
    "tests/docs/test_site.py",
    "tests/exporters",
    "tests/host",
    "tests/loop_client/test_forms.py",
    "tests/loop_client/test_hugging_face.py",
    "tests/loop_client/test_jax.py",
    "tests/loop_client/test_runs.py::test_a_killed_learner_takes_its_peers_state_and_the_run_replays",
    "tests/loop_client/test_runs.py::test_one_learner_of_local_sgd_is_the_bare_loop",
    "tests/loop_client/test_torch.py",
    "tests/models",
    "tests/replay/test_from_checkpoint.py",
    "tests/replay/test_hash_seed.py",
    "tests/replay/test_standalone_child.py",
    "tests/scripts/test_surfaces.py",
    "tests/tape",
    "tests/test_find_python.py",
    "tests/test_installed.py",
    "tests/test_workbench.py",
    "tests/training/test_environment.py",
    "tests/training/test_mesh.py",
    "tests/training/test_process_setup.py",
    "tests/training/test_step.py",
    "tests/training/test_threads.py",
    "tests/views/test_cards.py",
)
"""Tests of the tier ``processes`` that start other interpreters, but no run in real time."""

REAL_TIME = "real-time"
"""xdist group of the tests with a cluster or a browser. One worker runs them all, so that they never compete."""
REAL_TIME_MAX = 411
"""Cap on the tests of that group, which no further core makes faster."""
REAL_TIME_COUNT = pytest.StashKey[int]()
"""Number of them that pytest collected, including those that it then deselected."""


def is_listed(node_id: str, table: Sequence[str]) -> bool:
    """Return whether a table has an entry for a test, its file or one of its folders."""
    return any(node_id == entry or node_id.startswith((f"{entry}/", f"{entry}::", f"{entry}[")) for entry in table)


def assign_tier(item: pytest.Item) -> str:
    """Add the markers of its tiers to a test, and return the tier whose time it counts for."""
    # pytest lists a test's parameters among its fixtures, and a parameter `kernel` starts no notebook.
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    fixtures = set(getattr(item, "fixturenames", ())) - set(parameters)
    markers = {MARKER_OF_FIXTURE[name] for name in fixtures if name in MARKER_OF_FIXTURE}
    if item.get_closest_marker("slow"):
        markers.add("slow")
    if not markers and is_listed(item.nodeid, LONG):
        markers.add("long")
    if not markers or ("slow" not in markers and is_listed(item.nodeid, REPRESENTATIVES)):
        markers.add("quick")
    for marker in markers:
        item.add_marker(marker)
    return min(markers, key=TIERS.index)


def group_of(node_id: str, tier: str) -> str:
    """Return the xdist group of a test: `REAL_TIME`, or its file, whose tests share their recorded runs."""
    if tier in MARKER_OF_FIXTURE.values() and not is_listed(node_id, WITHOUT_CLUSTER):
        return REAL_TIME
    return node_id.partition("::")[0]


def fixture_needed_for(command: Sequence[str]) -> str | None:
    """Return the fixture that a test must request to run a command, or None if any test may run it."""
    modules = {module for flag, module in pairwise(command) if flag == "-m"}
    if modules & {"workbench", "workbench.engine.supervisor.process"}:
        return "real_processes"
    if "ipykernel_launcher" in modules:
        return "kernel"
    if "run-driver" in command:  # Playwright's driver, which starts the browser
        return "browser"
    return None


@contextmanager
def expensive_commands_forbidden() -> Iterator[None]:
    """Fail the current test if it starts a real run, the ``workbench`` command, a browser or a notebook kernel."""
    original_init = subprocess.Popen.__init__

    def guarded_init(self, args, *more, **options):
        command = [str(word) for word in args] if isinstance(args, list | tuple) else []
        if fixture := fixture_needed_for(command):
            pytest.fail(
                f"this test starts `{' '.join(command)}`, which puts it into the tier {MARKER_OF_FIXTURE[fixture]!r}: "
                f'add @pytest.mark.usefixtures("{fixture}") to it, or the argument `{fixture}` to the fixture that '
                "starts the command"
            )
        original_init(self, args, *more, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess.Popen, "__init__", guarded_init)
        yield
