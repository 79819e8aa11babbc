"""The files that a release stored beside its runs give what they gave, and are read instead of computed again."""

import json
import shutil
from functools import partial
from pathlib import Path

import numpy as np
import pytest

import workbench as wb
from tests.released import samples
from tests.released.comparisons import unlike
from tests.released.releases import FROZEN
from workbench.analysis.run_sets import curves, sweep_files
from workbench.tape.checkpoints import history_file
from workbench.tape.run_folder import RunFolder
from workbench.tape.slices import stored_extents
from workbench.tape.slices.extents import EXTENTS, Extent
from workbench.tape.slices.tape import sliced

pytestmark = [
    pytest.mark.usefixtures("among_its_runs"),
    pytest.mark.parametrize("commit", [commit for commit in FROZEN if "samples" in FROZEN[commit]]),
]
READ_ON_CHORDS = ("5bbe941",)
"""Releases whose recorded values lie on straight lines between the stored evaluations."""


def loss_on_chord(points, places, loss):
    if not len(places):  # these records have no bytes
        return np.full(len(points), np.nan)
    return np.exp(np.interp(points, places, np.log(loss), left=np.nan, right=np.nan))


@pytest.mark.parametrize("sample", samples.READERS)
def test_a_sample_reads_as_recorded_without_its_corpus(commit, sample, tmp_path, monkeypatch):
    # Without the corpus no reader can fall back to a replay, which would hide a file that it no longer understands.
    for folder in ("what_if_kill", "update_codec", "sweep"):
        shutil.copytree(folder, tmp_path / folder)
    for tape in tmp_path.glob("sweep/*/tape"):  # nor can a sweep fall back to its tapes
        shutil.rmtree(tape)
        tape.with_name("journal").unlink()
    monkeypatch.chdir(tmp_path)
    if commit in READ_ON_CHORDS:
        monkeypatch.setattr(curves, "first_reaches", partial(curves.first_reaches, on_chord=True))
        monkeypatch.setattr(curves, "loss_at", loss_on_chord)
    values = json.loads(json.dumps(samples.READERS[sample]()))
    if commit == "5bbe941" and sample == "evaluations":  # its time_s was the end of an evaluation
        values["time_s"] = np.where(np.isnan(values["ended_s"]), values["time_s"], values["ended_s"]).tolist()
    for name, recorded in FROZEN[commit]["samples"][sample].items():  # one by one, or `CORRECTED` would exempt time_s
        assert list(unlike(recorded, values[name], bits=True, where=name)) == []


def test_the_runs_of_a_sweep_know_their_place(commit):
    places = [sweep_files.read_place(folder) for folder in sorted(Path("sweep").glob("merge-*"))]
    assert [(place.values, place.seed) for place in places] == [({"merge": "mean"}, 0), ({"merge": "rda"}, 0)]


def test_stored_extents_are_those_that_a_reader_computes(commit):
    with samples.tiny_slices():
        tape = wb.open_tape("sliced")
        for name, spec in EXTENTS.items():
            table = sliced(tape)[spec.table]
            stored = stored_extents.decode_extent(tape.encoding[stored_extents.ATTRIBUTE], name, table)
            np.testing.assert_array_equal(stored, Extent(table, spec).measured())


def test_the_history_of_earlier_rules_is_read_from_the_journal(commit):
    reading = history_file.read_history(RunFolder(Path("update_codec")))
    assert (reading.checkpoint, reading.history.syncer.state.merges) == (0, 12)
