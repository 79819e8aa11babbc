"""A part that fails makes Python warn once, with a traceback into the user's file, on both clocks."""

import json
import warnings

import numpy as np
import pytest

import workbench as wb
from tests.engine.real_runs import tiny
from workbench.algorithms import part_tracebacks
from workbench.algorithms.part_tracebacks import LOG_FILE, find_traceback, read_tracebacks
from workbench.cli.main import main
from workbench.config import to_toml
from workbench.dashboard.live.history import RunHistory
from workbench.dashboard.start import run_list
from workbench.replay.machines import rerun_machines
from workbench.views.timeline import timeline_data


def fourth(values):
    return values[3]


def fails_at_times(v, w, ctx):
    if ctx.round % 5 == 0:
        fourth(v)
    return w @ v


def list_frames(message):
    return [line.strip() for line in str(message).splitlines() if line.startswith("  File ")]


INNER_FRAME = f'File "{__file__}", line {fourth.__code__.co_firstlineno + 1}'
FRAMES = [
    f'File "{__file__}", line {fails_at_times.__code__.co_firstlineno + 2}, in fails_at_times',
    f"{INNER_FRAME}, in fourth",
]


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    with pytest.warns(wb.PartFailedWarning) as warned:
        run = wb.train_virtual(tiny(2, rounds=12), tmp_path_factory.mktemp("failing") / "run", merge=fails_at_times)
    return run, list(warned)


def test_one_warning_at_the_call_has_the_frames_of_the_users_file(trained):
    _run, (warning,) = trained
    assert warning.filename == __file__
    assert list_frames(warning.message) == FRAMES


def test_the_summary_begins_with_the_failures(trained):
    run, _warnings = trained
    summary = run.tape.wb.summary()
    skips = int((run.tape.wb.rounds()["outcome"] == "skipped").sum())
    assert list(summary)[:3] == ["nonfinite_losses", "skipped_merges", "failed_parts"]
    assert summary["skipped_merges"] == {"rule": skips} and skips > 1
    assert [row["times"] for row in summary["failed_parts"]] == [skips]
    card = run._repr_html_()
    assert card.index("IndexError") < card.index("finished")


def test_the_pages_mark_the_run_and_each_skipped_merge(trained):
    run, _warnings = trained
    history = RunHistory(2)
    for record in run.tape.wb.records():
        history.note(record)
    live_times_s = [time_s - history.origin_s for time_s in history.skipped_s]

    assert len(live_times_s) == run.tape.wb.summary()["skipped_merges"]["rule"]
    assert timeline_data(run.tape)["skipped"] == pytest.approx(live_times_s, abs=1e-3)
    assert run_list.summary(run.path).state == run_list.FINISHED_WITH_ERRORS


def test_the_traceback_is_in_the_log_and_in_no_record(trained):
    run, _warnings = trained
    (traceback,) = read_tracebacks(run.path).values()
    assert list_frames(traceback) == FRAMES
    assert not any("Traceback" in str(record) for record in run.tape.wb.records())
    assert rerun_machines(run.path).equal


def test_without_a_log_the_stored_source_gives_the_innermost_frame(trained, tmp_path, monkeypatch):
    run, _warnings = trained
    (line,) = read_tracebacks(run.path)
    (tmp_path / "parts").symlink_to(run.path / "parts")
    monkeypatch.setattr(part_tracebacks, "_traceback_by_failure", {})
    assert find_traceback(line, tmp_path).split() == f"{INNER_FRAME} return values[3]".split()


def test_the_log_keeps_a_message_that_looks_like_an_entry(tmp_path, monkeypatch):
    monkeypatch.setattr(part_tracebacks, "_traceback_by_failure", {})
    line = "mine, line 3: ValueError: first other, line 9: second"
    part_tracebacks.keep_traceback(line, ValueError("first\n\nother, line 9: second"))
    part_tracebacks.write_tracebacks(tmp_path, [line])
    assert (tmp_path / LOG_FILE).read_text() == f"{line}\n    ValueError: first\n\n    other, line 9: second\n"
    assert read_tracebacks(tmp_path) == {line: "ValueError: first\n\nother, line 9: second"}


def test_as_an_error_the_warning_leaves_a_whole_run_and_a_mended_resume_is_quiet(tmp_path):
    def stop(progress):
        if progress.merges >= 10:
            raise KeyboardInterrupt

    config = tiny(2, rounds=24, checkpoint_every=4, merge=fails_at_times)
    with warnings.catch_warnings(), pytest.raises(wb.PartFailedWarning):
        warnings.simplefilter("error", wb.RunWarning)
        wb.train_virtual(config, tmp_path / "whole")
    assert wb.open_tape(tmp_path / "whole").wb.summary()["ended_by"] == "rounds"

    with pytest.raises(KeyboardInterrupt):
        wb.train_virtual(config, tmp_path / "mended", progress=stop)
    assert wb.resume(tmp_path / "mended", trust=True, merge="mean").tape.wb.summary()["skipped_merges"]
    with pytest.raises(KeyboardInterrupt):
        wb.train_virtual(config, tmp_path / "unmended", progress=stop)
    with pytest.warns(wb.PartFailedWarning):
        wb.resume(tmp_path / "unmended", trust=True)


def one_or_error(ctx):
    """Return 1, except for a while in the middle of the run."""
    return 1 // (not 1.0 < ctx.time_s < 1.5)


def failing_outer(theta, delta, ctx):
    return theta - delta * one_or_error(ctx)


def failing_correction(v, ctx):
    return v * one_or_error(ctx)


def failing_weights(steps, tokens, age, ctx):
    return one_or_error(ctx)


def failing_topology(ctx):
    return np.eye(len(ctx.learners)) * one_or_error(ctx)


def failing_trigger(ctx):
    return bool(one_or_error(ctx))


def failing_fold(local, update, ctx):
    return update * (1 // (ctx.version != 3))


def failing_work(ctx):
    return {"outer_learning_rate": 0.5 * (1 // (ctx.merges != 5))}


def failing_schedule(count, ctx):
    return 0.5 * one_or_error(ctx)


def failing_codec():
    def encode(v, ctx):
        return (v * one_or_error(ctx)).tobytes()

    return encode, lambda data, n: data.view(np.float32)


@pytest.mark.parametrize(
    ("key", "part", "method"),
    [
        ("outer", failing_outer, {}),
        ("correct", failing_correction, {}),
        ("weights", failing_weights, {}),
        ("topology", failing_topology, {"method": "factored_gossip"}),
        ("trigger", failing_trigger, {"method": "fda"}),
        ("codec", failing_codec, {}),
        ("update_codec", failing_codec, {}),
        ("fold", failing_fold, {}),
        ("work", failing_work, {}),
        ("outer_learning_rate", failing_schedule, {}),
    ],
)
def test_every_kind_of_part_warns(tmp_path, key, part, method):
    config = tiny(2, rounds=12).set(**method).set({key: part, "virtual.step_s": 0.1})
    with pytest.warns(wb.PartFailedWarning, match="ZeroDivisionError") as warned:
        run = wb.train_virtual(config, tmp_path / "run")
    (warning,) = warned
    assert __file__ in list_frames(warning.message)[-1]
    (failure,) = run.tape.wb.summary()["failed_parts"]
    assert failure["place"].startswith(part.__name__)


def test_real_processes_warn_once_while_waiting(tmp_path, real_processes):
    config = tiny(2, merge=fails_at_times, fold=failing_fold)
    with pytest.warns(wb.PartFailedWarning) as warned, wb.launch(config, tmp_path / "waited") as run:
        run.wait(rounds=20)
        assert len(warned) == 2
        assert run.status()["skipped_merges"]["rule"] > 0
    in_syncer, in_learner = sorted((warning.message for warning in warned), key=lambda message: "fold" in str(message))
    assert list_frames(in_syncer) == FRAMES
    assert list_frames(in_learner)[-1].endswith("in failing_fold")


def test_the_command_ends_with_the_traceback(tmp_path, capsys):
    file = tmp_path / "config.toml"
    file.write_text(to_toml(tiny(2, rounds=12)))
    rule = f"merge={__file__}:fails_at_times"
    words = ["train", "--config", str(file), "--clock", "virtual", "--set", rule, "--out", str(tmp_path / "run")]
    assert main([*words, "--json"]) == 0
    printed = capsys.readouterr()
    assert json.loads(printed.out)["skipped_merges"]["rule"] > 1
    assert list_frames(printed.err) == FRAMES
    assert printed.err.splitlines()[-1].startswith("IndexError")
