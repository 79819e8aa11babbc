"""``usefulness(loss=True)`` against merges made again in plain numpy."""

import json
import shutil
from pathlib import Path

import numpy as np
import pytest
import xarray as xr
from scipy import stats

import workbench as wb
from tests.replay.runs import SECOND, config_of, live, tape_of
from workbench.algorithms.syncer_arithmetic import SyncerArithmetic
from workbench.analysis import leave_one_out
from workbench.analysis.tables import has_kept_weights, tables_of
from workbench.config import load, to_toml
from workbench.faults.kinds import Fault
from workbench.replay import environment
from workbench.replay.differences import DifferenceLog
from workbench.replay.program import ProgramStep
from workbench.replay.report import ReplayDiffers
from workbench.tape import loss_gain_file
from workbench.training.tensors.initial_weights import initial_weights
from workbench.views.figure_style import render_bokeh

POISON = Fault("flip", 2 * SECOND, learner=1)
FAR = Fault("delay", SECOND, learner=2, for_ns=100 * SECOND, delay_ns=SECOND // 4)
KILLS = [Fault("kill", 3 * SECOND, learner=m, for_ns=SECOND // 2) for m in (0, 1)]
RUNS = {
    "mean": ({"merge": "mean", "quorum": 3}, [POISON]),
    "rda": ({"merge": "rda", "quorum": 3}, [POISON]),
    "late, discounted, alone": ({"rounds": 36, "max_staleness": 4, "weights": "discounted"}, [FAR, *KILLS]),
}


@pytest.fixture(scope="module")
def runs(corpus_path, tmp_path_factory):
    """Each run with its folder, and the contributions that its syncer got while it trained."""
    trained = {}
    merge = SyncerArithmetic.merge
    for name, (settings, faults) in RUNS.items():
        received = []

        def spy(self, p, version, rows, settings, payloads=None, received=received):
            received.append((p, [row._replace(values=row.values.copy()) for row in rows]))
            return merge(self, p, version, rows, settings)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(SyncerArithmetic, "merge", spy)
            run = live(config_of(corpus_path, **settings), faults)
        folder = tmp_path_factory.mktemp("gain") / "run"
        tape_of(run, folder)
        trained[name] = run, folder, received[-run.config.rounds :]
    return trained


@pytest.fixture
def folder(runs, tmp_path, monkeypatch):
    """A copy of a run without stored losses."""
    monkeypatch.setattr(loss_gain_file, "user_cache", lambda: tmp_path / "cache")
    return Path(shutil.copytree(runs["mean"][1], tmp_path / "run", ignore=shutil.ignore_patterns("loss_gains.json")))


def worth_of(folder, **options):
    return wb.open_tape(folder).wb.usefulness(loss=True, **options)


def forbid_replay(monkeypatch):
    monkeypatch.setattr(leave_one_out, "_LeaveOneOutReplay", lambda *_: pytest.fail("the run was replayed"))


def outer_gradient(rule, layout, differences, weights):
    """The weighted mean, or for rda and each tensor but embeddings the mean norm in the mean direction."""
    shares = weights / weights.sum()
    merged = shares @ differences
    for low, high, kind in zip(layout.offsets, layout.offsets[1:], layout.kinds, strict=False):
        if rule == "rda" and kind != "embedding":
            norms = np.linalg.norm(differences[:, low:high], axis=1)
            direction = shares @ (differences[:, low:high] / norms[:, None])
            merged[low:high] = shares @ norms * direction / np.linalg.norm(direction)
    return merged


def gains_in_numpy(run, received):
    """Return loss_gain and merge_gain of every contribution, by merge and learner."""
    config = run.config
    versions = [[theta.astype(float)] for theta in initial_weights(config)]
    momentum = [np.zeros_like(history[0]) for history in versions]

    def merged(p, rows):
        if not rows:
            return versions[p][-1], momentum[p]
        weights = np.array([row.weight for row in rows])
        differences = np.stack([versions[p][row.base_version] - row.values for row in rows])
        delta = outer_gradient(config.merge, run.program.fragmentation.layout(p), differences, weights)
        if config.weights.startswith("discounted"):
            staleness = np.array([len(versions[p]) - 1 - row.base_version for row in rows])
            delta *= weights.sum() / (weights * np.sqrt(1 + staleness)).sum()
        velocity = config.outer_momentum * momentum[p] + delta
        return versions[p][-1] - config.outer_learning_rate * (delta + config.outer_momentum * velocity), velocity

    def loss(p, theta):
        params = [theta if q == p else history[-1] for q, history in enumerate(versions)]
        return run.program.scores([fragment.astype(np.float32) for fragment in params]).loss

    gains = {}
    for merge, (p, rows) in enumerate(received):
        theta, velocity = merged(p, rows)
        before = loss(p, versions[p][-1])
        after = loss(p, theta)
        for row in rows:
            without = loss(p, merged(p, [other for other in rows if other is not row])[0])
            gains[merge, row.learner] = without - after, before - after
        versions[p].append(theta)
        momentum[p] = velocity
    return gains


@pytest.mark.parametrize("name", RUNS)
def test_gains_equal_a_numpy_recomputation(runs, name):
    run, folder, received = runs[name]
    worth = worth_of(folder)
    expected = gains_in_numpy(run, received)
    cells = list(zip(worth["merge"].values.tolist(), worth["learner"].values.tolist(), strict=True))
    assert sorted(cells) == sorted(expected)
    actual = np.stack([worth.loss_gain, worth.merge_gain], 1)
    wanted = np.array([expected[cell] for cell in cells])
    print(f"{name}: largest error {np.abs(actual - wanted).max():.1e}, median gain {np.median(abs(wanted[:, 0])):.1e}")
    np.testing.assert_allclose(actual, wanted, rtol=0, atol=1e-5)
    assert np.median(np.abs(worth.loss_gain)) > 1e-4


def test_late_and_sole_contributions_are_covered(runs):
    worth = worth_of(runs["late, discounted, alone"][1])
    assert ((worth.staleness > 0) & (worth.contributors > 1) & (worth.scale < 1)).any()
    alone = worth.sel(contributors=1)
    np.testing.assert_array_equal(alone.loss_gain, alone.merge_gain)


@pytest.mark.parametrize("rule", ["mean", "rda"])
def test_a_poisoned_contribution_is_clearly_the_worst_of_its_merge(runs, rule):
    worth = worth_of(runs[rule][1])
    poisoned = worth.isel(contribution=int(np.argmin(worth.cosine.values)))
    others = worth.sel(merge=int(poisoned["merge"]), learner=[0, 2])
    print(f"{rule}: poisoned {float(poisoned.loss_gain):.4f}, others {others.loss_gain.values.round(4)}")
    assert int(poisoned.learner) == POISON.learner and poisoned.cosine < 0
    assert others.loss_gain.min() - poisoned.loss_gain > 3 * np.median(np.abs(worth.loss_gain))


def test_a_run_that_went_back_to_a_checkpoint_agrees_with_its_evaluations(corpus_path, tmp_path):
    config = config_of(corpus_path, eval_every=1, checkpoint_every=8)
    tape = tape_of(live(config, checkpoints=tmp_path, losses=[(2.2, 0.2, True)]), tmp_path / "run")
    assert tape["merges"]["epoch"].max() == 1 and tape["merges"].sizes["merge"] > config.rounds
    gain = tape.wb.usefulness(loss=True).groupby("merge").first().merge_gain.values
    rolled_back = len(gain) - config.rounds
    resumed_at = int(np.argmax(tape["merges"]["epoch"].values))
    kept = np.r_[gain[: resumed_at - rolled_back], gain[resumed_at:]]
    losses = tape["evals"]["loss"].values
    assert kept.sum() == pytest.approx(losses[0] - losses[-1], abs=1e-5)
    is_kept = has_kept_weights(tables_of(tape)["evals"], tables_of(tape))
    np.testing.assert_array_equal(tape["evals"]["tokens_processed"][is_kept], tape.wb.efficiency()["tokens_processed"])


def test_a_sample_is_part_of_the_whole_and_is_kept(runs, folder, monkeypatch):
    calls = []
    few = worth_of(folder, sample=3)
    more = worth_of(folder, sample=6, progress=lambda *call: calls.append(call[:2]))
    assert [len(set(part["merge"].values)) for part in (few, more)] == [3, 6]
    xr.testing.assert_identical(few, more.sel(contribution=few.contribution.values))
    xr.testing.assert_identical(more, worth_of(runs["mean"][1]).sel(contribution=more.contribution.values))
    assert calls == [(done, len(calls)) for done in range(1, len(calls) + 1)] and calls
    forbid_replay(monkeypatch)
    xr.testing.assert_identical(worth_of(folder, sample=6), more)


def test_an_interrupted_call_keeps_what_it_measured(folder):
    def interrupt(done, total, note):
        if done == 3:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        worth_of(folder, progress=interrupt)
    stored = json.loads((folder / "loss_gains.json").read_text())
    assert stored["format"] == 1 and [row["merge"] for row in stored["merges"]] == [0, 1, 2]


def test_a_read_only_folder_keeps_results_in_the_cache(folder, tmp_path, monkeypatch):
    write = loss_gain_file.write_private

    def write_elsewhere(path, content):  # permissions would not stop root
        if path.parent == folder:
            raise PermissionError(13, "Permission denied")
        write(path, content)

    monkeypatch.setattr(loss_gain_file, "write_private", write_elsewhere)
    first = worth_of(folder, sample=2)
    assert not (folder / "loss_gains.json").exists() and len(list((tmp_path / "cache" / "loss_gains").iterdir())) == 1
    forbid_replay(monkeypatch)
    xr.testing.assert_identical(worth_of(folder, sample=2), first)


def test_results_of_other_merges_are_not_used_and_a_bad_file_is_named(folder):
    first = worth_of(folder, sample=1)
    path = folder / "loss_gains.json"
    stored = json.loads(path.read_text())
    foreign = [{**stored["merges"][0], "after": 0.0}]
    for other in ({"run_id": "other", "merges": foreign}, {"merges": [{**foreign[0], "history": "0"}]}):
        path.write_text(json.dumps(stored | other))
        xr.testing.assert_identical(worth_of(folder, sample=1), first)
    for text, named in (('{"format": 2}', "format 2"), ("{", "remove")):
        path.write_text(text)
        with pytest.raises(wb.TapeError, match=named):
            worth_of(folder, sample=1)


def test_a_stored_merge_that_lacks_a_learner_is_computed_again(folder):
    tape = wb.open_tape(folder)
    path = folder / "loss_gains.json"
    expected = tape.wb.usefulness(loss=True, sample=1)["loss_gain"]
    stored = json.loads(path.read_text())
    for losses in stored["merges"]:
        losses["without"].popitem()
    path.write_text(json.dumps(stored))
    np.testing.assert_array_equal(tape.wb.usefulness(loss=True, sample=1)["loss_gain"], expected)


def test_a_replay_that_differs_gives_and_keeps_nothing(folder, monkeypatch):
    merge = SyncerArithmetic.merge

    def halved(self, p, version, rows, settings, payloads=None):
        return merge(self, p, version, rows, settings._replace(scale=0.5))

    monkeypatch.setattr(SyncerArithmetic, "merge", halved)
    with pytest.raises(ReplayDiffers):
        worth_of(folder)
    assert not (folder / "loss_gains.json").exists()


def test_another_environment_gives_marked_approximations(runs, folder, monkeypatch):
    exact_gains = worth_of(runs["mean"][1], sample=2)
    exact = wb.replay(folder)
    exact_weights = np.concatenate(exact.flat_weights(5))
    assert not exact.approximation and "approximation" not in exact_gains.attrs
    merge = SyncerArithmetic.merge
    here = environment.fingerprint()

    def rounded_otherwise(self, p, version, rows, settings, payloads=None):
        return merge(self, p, version, rows, settings._replace(scale=0.999))

    monkeypatch.setattr(SyncerArithmetic, "merge", rounded_otherwise)
    with pytest.raises(ReplayDiffers):
        wb.replay(folder).weights(5)
    monkeypatch.setattr(environment, "fingerprint", lambda: {**here, "device_kind": "H100"})
    session = wb.replay(folder)
    gains = worth_of(folder, sample=2)
    assert 0 < np.abs(np.concatenate(session.flat_weights(5)) - exact_weights).max() < 1e-3
    np.testing.assert_allclose(gains.loss_gain, exact_gains.loss_gain, atol=1e-4)
    results = [gains, wb.evaluate(folder, 6), wb.geometry(folder)]
    forbid_replay(monkeypatch)
    results += [worth_of(folder, sample=2), wb.open_tape(folder).wb.validation_curve()]  # from their files
    assert all("H100" in mark for mark in (session.approximation, *(part.attrs["approximation"] for part in results)))


@pytest.mark.parametrize("name", ["rows_digest", "remainder_digest", "tensors"])
def test_a_digest_differs_without_a_distance(runs, name):
    findings = DifferenceLog()
    step = ProgramStep(0, runs["mean"][0].records[0])
    for other in (5, 2**63 + 1):  # the second is the same float
        findings.compare_metrics(step, "merge", "", {name: 2**63}, {name: other})
    assert (findings.count, findings.largest) == (2, 0.0)


def smoothed(v, w, state):
    merged = w @ v if state is None else 0.5 * (w @ v + state)
    return merged, merged


def test_a_custom_rule_needs_trust_and_keeps_its_state(corpus_path, tmp_path, monkeypatch):
    config = config_of(corpus_path, rounds=8).set(merge=smoothed)
    folder = wb.train_virtual(config, out=tmp_path / "run").path
    monkeypatch.setattr("workbench.config.custom_code.sources._sources", {})
    with pytest.raises(wb.ConfigError, match="trust"):
        worth_of(folder)
    worth = worth_of(folder, trust=True)  # a state that a left-out merge had changed would make the replay differ
    monkeypatch.setattr("workbench.config.custom_code.sources._sources", {})
    xr.testing.assert_identical(worth_of(folder), worth)


def test_what_has_no_loss_gain_says_why(folder):
    tape = wb.open_tape(folder)
    for options in ({"sample": 3}, {"loss": True, "sample": 0}, {"loss": True, "sample": 0.5}):
        with pytest.raises(wb.ConfigError, match="sample"):
            tape.wb.usefulness(**options)
    gossip = wb.open_tape(folder)
    gossip.attrs["config"] = to_toml(load(sets=["method=noloco"]))
    with pytest.raises(wb.TapeError, match="loss_gain under topology = pairs"):
        gossip.wb.usefulness(loss=True)


def test_an_imported_tape_says_why(tmp_path):
    lines = [{"time": step, "replica": 0, "step": step, "loss": 1.0} for step in range(1, 4)]
    (tmp_path / "log.jsonl").write_text("\n".join(map(json.dumps, lines)))
    wb.import_logs([tmp_path / "log.jsonl"], None, tmp_path / "run")
    with pytest.raises(wb.TapeError, match="no weights"):
        worth_of(tmp_path / "run")
    with pytest.raises(wb.TapeError, match=r"no loss_gain.*import"):
        wb.views.loss_gain(tmp_path / "run")


def test_stale_work_is_compared_with_the_fresh_work_of_its_own_merges(runs):
    folder = runs["late, discounted, alone"][1]
    by_merge = worth_of(folder).to_dataframe().pivot_table("loss_gain", "merge", "staleness")
    pairs = (by_merge[1] - by_merge[0]).dropna()
    interval = stats.t.interval(0.95, len(pairs) - 1, pairs.mean(), stats.sem(pairs))
    gains = wb.open_tape(folder).wb.loss_gain_by_staleness().sel(staleness=1)
    assert 2 < gains["merges"] == len(pairs) < by_merge[0].count()
    assert [float(gains[name]) for name in ("difference", "low", "high")] == pytest.approx([pairs.mean(), *interval])
    sampled = worth_of(folder, sample=3).to_dataframe().groupby("merge")["staleness"]
    assert sampled.min().tolist() == [0, 0, 0] and (sampled.max() > 0).all()

    assert wb.open_tape(runs["mean"][1]).wb.loss_gain_by_staleness().sizes == {"staleness": 0}
    assert render_bokeh(wb.views.loss_gain(runs["mean"][1]))
    figure = wb.views.loss_gain(worth_of(folder))
    assert figure.Scatter.I.array()[0] == pytest.approx([1, pairs.mean(), len(pairs)])
    assert figure.Rectangles.I.array()[0, [1, 3]] == pytest.approx(interval)
    assert render_bokeh(figure)
    with pytest.raises(wb.ConfigError, match="loss=True"):
        wb.views.loss_gain(wb.open_tape(folder).wb.usefulness())
