"""The mesh on which each incarnation of a learner computed, which its fingerprint records."""

import json
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import xarray as xr

from workbench.config import RunConfig
from workbench.config.layouts import get_mesh, with_meshes
from workbench.host.cores import size_of
from workbench.protocol.records import FIRST_LEARNER, learner_of
from workbench.training.devices.environment import MESH_ENTRY

_COLUMNS = ("process", "number", "start_number", "start_ns", "end_ns", "fingerprint")


class IncarnationMesh(NamedTuple):
    """A row of /incarnations, with its mesh in the form of ``inner.mesh``."""

    learner: int
    incarnation: int  # negative for a process that never joined
    start_number: int
    start_ns: int
    end_ns: int  # negative if the tape has no end
    mesh: str


class RecordedMeshes:
    """The meshes on a tape. A tape of an earlier release has none, and its learners had the configured one."""

    def __init__(self, rows: Iterable[IncarnationMesh] = ()) -> None:
        self.rows = list(rows)  # in the order of the tape

    @classmethod
    def read(cls, tape: xr.DataTree) -> RecordedMeshes:
        incarnations = tape["incarnations"].dataset
        columns = [incarnations[name].values.tolist() for name in _COLUMNS]
        rows = []
        for process, number, start_number, start_ns, end_ns, fingerprint in zip(*columns, strict=True):
            if process < FIRST_LEARNER or not fingerprint:
                continue
            mesh = json.loads(fingerprint).get(MESH_ENTRY)
            if mesh is not None:
                rows.append(IncarnationMesh(learner_of(process), number, start_number, start_ns, end_ns, mesh))
        return cls(rows)

    def find_mesh(self, learner: int, incarnation: int) -> str | None:
        """Return the mesh of an incarnation; None if the tape has none."""
        for row in self.rows:
            if (row.learner, row.incarnation) == (learner, incarnation):
                return row.mesh
        return None

    def find_mesh_of_start(self, learner: int, start_number: int) -> str | None:
        """Return the mesh of a learner's process, which may have several incarnations; None if the tape has none."""
        for row in self.rows:
            if (row.learner, row.start_number) == (learner, start_number):
                return row.mesh
        return None

    def choose_mesh(self, learner: int, now_ns: int) -> str | None:
        """Return the mesh for a process that a what-if starts; None if the tape has none for this learner.

        It is the one that the learner had at that time, or if it was down, the one with which it came back.
        """
        own_rows = [row for row in self.rows if row.learner == learner]
        started_rows = [row for row in own_rows if row.start_ns <= now_ns]
        later_rows = [row for row in own_rows if row.start_ns > now_ns]
        is_down = not started_rows or 0 <= started_rows[-1].end_ns <= now_ns
        if is_down and later_rows:
            return later_rows[0].mesh
        if started_rows:
            return started_rows[-1].mesh
        return None

    def end_at(self, times_ns: Sequence[int]) -> RecordedMeshes:
        """Return a copy in which an incarnation without a recorded end has ended at the next of some times."""
        rows = []
        for row in self.rows:
            end_ns = row.end_ns
            if end_ns < 0:
                end_ns = min((time_ns for time_ns in times_ns if time_ns > row.start_ns), default=end_ns)
            rows.append(row._replace(end_ns=end_ns))
        return RecordedMeshes(rows)

    def find_widest(self) -> IncarnationMesh | None:
        """Return the first incarnation with the most devices; None if the tape has no mesh."""
        return max(self._list_joined(), key=lambda row: size_of(row.mesh), default=None)

    def widen(self, config: RunConfig) -> RunConfig:
        """Return the run with the widest mesh that each learner had, from which the devices of a replay follow.

        A learner that never joined needs none, and counts with one device.
        """
        if not self.rows:
            return config
        widest: dict[int, str] = {}
        for row in self._list_joined():
            if row.learner not in widest or size_of(row.mesh) > size_of(widest[row.learner]):
                widest[row.learner] = row.mesh
        if all(mesh == get_mesh(config, learner) for learner, mesh in widest.items()) and not config.inner.meshes:
            return config
        return with_meshes(config, dict.fromkeys(range(config.learners), "") | widest)

    def _list_joined(self) -> list[IncarnationMesh]:
        return [row for row in self.rows if row.incarnation >= 0]
