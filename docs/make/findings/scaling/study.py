"""Train the sweeps of the design, and keep each as a NetCDF file that `workbench.open_runs` reads."""

import json
from pathlib import Path

import xarray as xr

import workbench as wb
from docs.make.findings.scaling.design import SEEDS, STUDY, SWEEPS
from docs.make.findings.store import RESULTS, list_study_inputs, locate_beside, storing
from docs.make.findings.training import run_sweep

NAME = "scaling"
SHIPPED = Path(__file__).parents[4] / "data" / "maps"
INPUTS = "study_inputs"
"""Attribute of a file that holds what its runs rest on, as JSON."""
QUESTIONS = {
    "learners": "Do more learners cost loss?",
    "size": "Does a larger model close the gap?",
}
"""By axis, the title of each sweep that ships with the package, where `workbench.example_map` opens it."""


class ScalingResults:
    """The files of the study. They lie beside the other results, unless they ship with the package.

    A change of a sweep's design outdates its file, and so does whatever outdates all other studies.

    Parameters
    ----------
    results_path : Path
        The file of the other studies.
    on : str
        Where runs would train, as for `workbench.sweep`.
    """

    def __init__(self, results_path: Path = RESULTS, on: str = "") -> None:
        self._results_path = results_path
        self._shared_inputs = list_study_inputs(STUDY, results_path, on)

    @property
    def missing(self) -> list[str]:
        """The axes whose file is absent or outdated."""
        return [axis for axis in SWEEPS if not self._is_valid(axis)]

    def locate(self, axis: str) -> Path:
        if self._results_path == RESULTS and axis in QUESTIONS:
            return SHIPPED / f"{axis}.nc"
        return locate_beside(self._results_path, f"{axis}.nc")

    def read(self, axis: str) -> xr.Dataset:
        """Return the runs (arm, point, seed) of one sweep, with its tuning trials."""
        return wb.open_runs(self.locate(axis))

    def keep(self, axis: str, results: xr.Dataset) -> None:
        """Store the results of a sweep, without the folders of its runs."""
        runs = wb.open_runs(results).drop_vars("run")
        runs = runs.drop_dims(["tokens_processed", "time_s", "target_loss"])  # reading computes the curves again
        records = runs["run_record"]  # they name the cached corpus, which lies in the user's home
        runs["run_record"] = records.copy(data=records.str.replace(str(Path.home()), "~", regex=False).values)
        runs = runs.assign_attrs({INPUTS: json.dumps(self._list_inputs(axis))})
        if axis in QUESTIONS:
            runs.attrs["question"] = QUESTIONS[axis]

        with storing(self.locate(axis)) as draft:
            runs.to_netcdf(draft, engine="h5netcdf", encoding={"run_record": {"dtype": "S1", "zlib": True}})

    def _list_inputs(self, axis: str) -> dict[str, str]:
        return {**self._shared_inputs, "design": json.dumps([SWEEPS[axis], SEEDS])}

    def _is_valid(self, axis: str) -> bool:
        path = self.locate(axis)
        if not path.exists():
            return False
        with xr.open_dataset(path, engine="h5netcdf") as runs:
            stored_inputs = json.loads(runs.attrs[INPUTS])
        return not wb.changed_inputs(stored_inputs, self._list_inputs(axis))


def train(results_path: Path, out: Path, on: str = "", retrain: bool = False) -> None:
    """Tune and train the sweeps that lack a valid file, or all with ``retrain``. Their runs are cached in ``out``."""
    stored = ScalingResults(results_path, on)
    for axis in SWEEPS:
        if retrain or axis in stored.missing:
            stored.keep(axis, run_sweep(STUDY, out / NAME, on, seeds=SEEDS, **SWEEPS[axis]))
