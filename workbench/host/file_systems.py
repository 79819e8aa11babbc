"""The kind of file system on which a path lies: in memory, on another machine, or on a local disk."""

import os
from pathlib import Path
from typing import NamedTuple

from workbench.utils.paths import existing

MOUNTS = Path("/proc/self/mountinfo")
IN_MEMORY = frozenset({"tmpfs", "ramfs", "devtmpfs", "rootfs"})
REMOTE = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "smbfs", "afs", "afpfs", "webdav"}
    | {"lustre", "gpfs", "beegfs", "ceph", "wekafs", "panfs", "pvfs2", "dvs", "gfs2", "ocfs2"}
    | {"9p", "virtiofs", "fuse", "macfuse"}
)
"""Network and cluster file systems, the folders of a virtual machine's host, and FUSE, which mounts buckets."""
LOCAL_FUSE = frozenset({"fuse.fuse-overlayfs"})


class FileSystem(NamedTuple):
    """A file system by the ``name`` of its type, such as ``ext4`` or ``fuse.gcsfuse``; "" if that is unknown."""

    name: str

    @property
    def is_in_memory(self) -> bool:
        return self.name in IN_MEMORY

    @property
    def is_remote(self) -> bool:
        return self.name.partition(".")[0] in REMOTE and self.name not in LOCAL_FUSE


def file_system_of(path: Path) -> FileSystem:
    """Return the file system that holds a path, or that will hold it once it is made. Links are followed."""
    try:
        place = existing(Path(os.path.realpath(path)))
        return FileSystem(_type_by_device(place) if MOUNTS.exists() else _type_by_mount_point(place))
    except OSError:
        return FileSystem("")


def _type_by_device(path: Path) -> str:
    """Ask Linux by the device's number, since a mount may hide others, as a job's private ``/tmp`` does."""
    device = path.stat().st_dev
    number = f"{os.major(device)}:{os.minor(device)}"
    for line in MOUNTS.read_bytes().split(b"\n"):
        fields = os.fsdecode(line).split(" ")
        if fields[2:3] == [number] and "-" in fields[:-1]:
            return fields[fields.index("-") + 1]
    return ""


def _type_by_mount_point(path: Path) -> str:
    import psutil

    types = {Path(mount.mountpoint): mount.fstype for mount in psutil.disk_partitions(all=True)}
    return next((types[folder] for folder in (path, *path.parents) if folder in types), "")
