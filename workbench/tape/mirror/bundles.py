"""Bundles: sets of a run's files, such as one checkpoint, under a key prefix of their own.

A bundle counts only once an entry of the log names it, which happens after its last object is written. So an
interrupted upload is never read, and a fenced syncer cannot overwrite what another has committed.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path, PurePosixPath

import msgspec
import xxhash

from workbench.supervisor.lease import PARTS
from workbench.tape.mirror.bucket import CHUNK_BYTES, Bucket
from workbench.tape.mirror.log import MirrorDamaged
from workbench.utils.files import private

BUNDLES, INDEX = "bundles", "index.json"
SETUP_FILES = ("config.toml", "tokenizer.json", "stdlib.zip", "snapshots/0")
FINAL_FILES = ("tape", "slots", "memory")
MIRRORED = frozenset(name.partition("/")[0] for name in (*SETUP_FILES, *FINAL_FILES, PARTS))
"""All that a bundle may hold. Keys, logs and the control token are not among it."""
TRANSFERS = 4


class BundleFile(msgspec.Struct, frozen=True):
    """File of a bundle: its path in the run's folder, its size [bytes] and its xxh3-64."""

    path: str
    size: int
    digest: str


def files_in(root: Path, names: Iterable[str]) -> list[str]:
    """Return the files that these files and folders stand for, relative to ``root``; missing ones are left out."""
    paths = (path for name in names for path in (root / name, *(root / name).rglob("*")))
    return sorted(path.relative_to(root).as_posix() for path in paths if path.is_file())


def upload(bucket: Bucket, name: str, term: int, root: Path, paths: list[str]) -> str:
    """Upload files that no longer change; return the bundle's key prefix."""
    prefix = f"{BUNDLES}/{name}.{term}.{secrets.token_hex(4)}"
    with ThreadPoolExecutor(TRANSFERS) as pool:
        index = list(pool.map(partial(_upload_file, bucket, prefix, root), paths))
    bucket.write(f"{prefix}/{INDEX}", msgspec.json.encode(index))
    return prefix


def _upload_file(bucket: Bucket, prefix: str, root: Path, path: str) -> BundleFile:
    hasher, size = xxhash.xxh3_64(), 0
    with open(root / path, "rb") as file:
        while chunk := file.read(1 << 20):
            hasher.update(chunk)
            size += len(chunk)
    bucket.write(f"{prefix}/{path}", root / path)
    return BundleFile(path, size, hasher.hexdigest())


def download(bucket: Bucket, prefix: str, root: Path, wanted: Callable[[str], bool] = lambda path: True) -> None:
    """Download the ``wanted`` files of a bundle; none gets its name unless all match their digests.

    `MirrorDamaged` if one is missing or differs.
    """
    files = [file for file in _index(bucket, prefix) if wanted(file.path)]
    drafts = {file: root / f".download-{secrets.token_hex(8)}" for file in files}
    try:
        with ThreadPoolExecutor(TRANSFERS) as pool:
            list(pool.map(partial(_download_file, bucket, prefix), drafts, drafts.values()))
        # A checkpoint exists once its manifest does.
        for file in sorted(files, key=lambda file: file.path.endswith("/manifest.json")):
            (root / file.path).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            drafts[file].replace(root / file.path)
    finally:
        for draft in drafts.values():
            draft.unlink(missing_ok=True)


def _index(bucket: Bucket, prefix: str) -> list[BundleFile]:
    try:
        files = msgspec.json.decode(bucket.read(f"{prefix}/{INDEX}") or b"", type=list[BundleFile])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise _damaged(bucket, f"{prefix}/{INDEX} is missing or unreadable") from error
    for file in files:
        parts = PurePosixPath(file.path).parts
        if not parts or parts[0] not in MIRRORED or ".." in parts:
            raise _damaged(bucket, f"{prefix} names {file.path!r:.100}, which is no file of a run")
    return files


def _download_file(bucket: Bucket, prefix: str, file: BundleFile, target: Path) -> None:
    hasher = xxhash.xxh3_64()
    key = f"{prefix}/{file.path}"
    if bucket.size(key) != file.size:
        raise _damaged(bucket, f"{key} is missing or incomplete")
    with open(target, "wb", opener=private) as out:
        for start in range(0, file.size, CHUNK_BYTES):
            chunk = bucket.read(key, start, min(CHUNK_BYTES, file.size - start)) or b""
            hasher.update(chunk)
            out.write(chunk)
    if hasher.hexdigest() != file.digest:
        raise _damaged(bucket, f"{key} differs from its hash")


def _damaged(bucket: Bucket, what: str) -> MirrorDamaged:
    return MirrorDamaged(f"the mirror {bucket.url} is damaged: {what}")


def delete_others(bucket: Bucket, keep: Collection[str], term: int) -> None:
    """Delete superseded and interrupted bundles; those of later terms are a successor's, and stay."""
    for prefix in bucket.children(BUNDLES):
        name, *numbers = prefix.removeprefix(f"{BUNDLES}/").split(".")
        ours = len(numbers) == 2 and numbers[0].isdecimal() and int(numbers[0]) <= term
        if ours and prefix not in keep and name != PARTS:  # another thread uploads parts, and they are tiny
            bucket.delete_all(prefix)
