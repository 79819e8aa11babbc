"""Stand-ins for the free memory of a machine, and for the file system of its temporary folder."""

from workbench.host import claims
from workbench.host.cores import MACHINE
from workbench.host.file_systems import FileSystem
from workbench.training.checkpoints import disk_arrays


def set_free_memory(monkeypatch, nbytes, scratch="ext4", scratch_bytes=10**15):
    """Let pools be sized as on a machine without control groups."""
    monkeypatch.setattr(claims, "free_memory_by_group", lambda: {MACHINE: nbytes})
    monkeypatch.setattr(disk_arrays, "file_system_of", lambda path: FileSystem(scratch))
    monkeypatch.setattr(disk_arrays, "has_room", lambda folder, needed: needed <= scratch_bytes)
