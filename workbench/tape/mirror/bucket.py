"""Objects under a mirror's URL, through obstore, with errors as one line that holds no credential.

A file transfer retries each request for four minutes. After that, an upload starts again with the files that are still
missing, while a download ends with an error. Requests for the lease time out after 10 s. In a folder, every file is
synced to the disk before the log refers to it, so the mirror survives a power cut.
"""

import math
import os
import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import cached_property
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from workbench.errors import ConfigError
from workbench.tape.errors import TapeError
from workbench.utils import work_marks
from workbench.utils.files import sync_to_disk
from workbench.utils.paths import scheme_of

SCHEMES = ("s3", "s3a", "gs", "az", "azure", "abfs", "abfss", "file")
PROBES = "probes"
CHUNK_BYTES = 16 << 20
SMALL_BYTES = 2 << 20
"""Most bytes that one short timeout has to carry, so that a lost request costs only part of a lease."""
SHORT_TIMEOUT = timedelta(seconds=10)
LONG_TIMEOUT = timedelta(seconds=120)
BULK_RETRIES = {
    "max_retries": 1000,
    "retry_timeout": timedelta(minutes=4),
    "backoff": {"max_backoff": timedelta(seconds=5)},
}
"""obstore does not sign a request again for a retry, and advises less than five minutes for that reason."""
CREDENTIALS = "access is denied; check the credentials in the environment, and that they may list, read and write"
NO_CONDITIONS = "the store has no conditional writes (If-None-Match), so two syncers could overwrite each other"
TIMED_OUT = "it does not answer in time"
UNREACHABLE = "it cannot be reached"
_CAUSES = (
    (r"NoSuchBucket|ContainerNotFound|bucket does not exist", "its bucket does not exist; create it first"),
    (r"\b40[13] (Unauthorized|Forbidden)|InvalidAccessKeyId|SignatureDoesNotMatch|ExpiredToken", CREDENTIALS),
    (r"169\.254\.169\.254|metadata\.google|token request", "no credentials were found; put them in the environment"),
    (r"501 Not Implemented", NO_CONDITIONS),
    (r"incorrectly configured region|AuthorizationHeaderMalformed", "its bucket is in another region; set AWS_REGION"),
    (r"No space left|StorageFull|QuotaExceeded", "there is no space left"),
    (r"Permission denied|Read-only file system", "permission is denied"),
    (r"(?i)timed ?out", TIMED_OUT),
    (r"error sending request|Connection refused|dns error", UNREACHABLE),
)
"""Causes by pattern. A store's own message is never repeated: it may quote a key id or a signed URL."""


class StoreError(TapeError):
    """An operation on a mirror failed; it may work later."""

    @property
    def transient(self) -> bool:
        """Whether the store gave no answer, so that waiting may help."""
        return str(self).endswith((TIMED_OUT, UNREACHABLE))


def is_mirror(location: str | os.PathLike[str]) -> bool:
    """Return whether a location is a URL, or a folder that holds a mirror and not a run."""
    return bool(scheme_of(location)) or os.path.isfile(Path(location, "log", "0" * 10))


def mirror_url(location: str | os.PathLike[str]) -> str:
    """Return the canonical URL of a mirror; `ConfigError` for another scheme, or for credentials in it.

    >>> mirror_url("s3://bucket/runs/first/"), mirror_url("/mnt/backup/my run")
    ('s3://bucket/runs/first', 'file:///mnt/backup/my%20run')
    """
    text = os.fspath(location).strip()
    scheme = scheme_of(location)
    if not text:
        raise ConfigError("the mirror's URL is empty; expected s3://BUCKET/PATH, gs://…, az://… or a folder")
    if not scheme:
        return Path(text).expanduser().resolve().as_uri()
    if scheme not in SCHEMES:
        raise ConfigError(f"a URL with {scheme}:// is not supported; allowed: s3://, gs://, az://, file:// or a folder")
    rest = text[len(scheme) + 1 :]
    if not rest.startswith("//"):  # it has been through `pathlib.Path`
        rest = f"//{rest}" if scheme == "file" else f"/{rest}"
    user = rest[2:].rpartition("@")[0]
    has_login = ":" in user or ("@" in rest[2:].partition("/")[0] and not scheme.startswith("abfs"))
    if scheme != "file" and (has_login or "?" in rest or "#" in rest):
        raise ConfigError("a mirror's URL must hold no credentials and no query; put credentials in the environment")
    parts = urlsplit(f"{scheme}:{rest}")
    if scheme == "file":
        if parts.netloc not in ("", "localhost") or parts.query or parts.fragment:
            raise ConfigError(f"{text} is not the URL of a folder; expected file:///ABSOLUTE/PATH")
        return Path(unquote(parts.path)).resolve().as_uri()
    if not parts.netloc:
        raise ConfigError(f"the URL {text} names no bucket; expected {scheme}://BUCKET/PATH")
    return f"{scheme}://{parts.netloc}{parts.path.rstrip('/')}"


def folder_of(url: str) -> Path | None:
    """Return the folder of a canonical URL, None for an object store."""
    return Path(unquote(urlsplit(url).path)) if url.startswith("file:") else None


class Bucket:
    """The objects of one mirror, by key; every method raises `StoreError`.

    Endpoint, region and credentials come from the environment. obstore starts threads, so a process that forks later
    must not make one of these.

    Parameters
    ----------
    location : str or path
        URL or folder of the mirror.
    create : bool
        Make a missing folder.
    patient : bool
        Retry each request for minutes. Otherwise it fails within `SHORT_TIMEOUT`, as the lease needs.
    """

    def __init__(self, location: str | os.PathLike[str], create: bool = False, patient: bool = False) -> None:
        self.url = mirror_url(location)
        self._folder = folder_of(self.url)
        self._patient = patient
        with self._errors():
            if create and self._folder is not None and not self._folder.exists():
                self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
                sync_to_disk(self._folder.parent)
            self._store = self._open(LONG_TIMEOUT if patient else SHORT_TIMEOUT)

    @cached_property
    def bulk(self) -> Bucket:
        """The same objects for bulk transfers, which outlast a store that answers 503 or 429 for a while."""
        return self if self._patient else Bucket(self.url, patient=True)

    def _open(self, timeout: timedelta) -> Any:
        from obstore.store import LocalStore, from_url

        if self._folder is not None:
            if not self._folder.is_dir():
                cause = "it is a file, not a folder" if self._folder.exists() else "there is no such folder"
                raise StoreError(f"the mirror {self.url} cannot be used: {cause}")
            return LocalStore(self._folder, automatic_cleanup=True)
        endpoints = (os.environ.get(name, "") for name in ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"))
        options: Any = {"timeout": timeout}
        if self.url.startswith("s3") and any(endpoint.startswith("http://") for endpoint in endpoints):
            options["allow_http"] = True
        retries: Any = BULK_RETRIES if self._patient else {"max_retries": 2, "retry_timeout": timeout}
        return from_url(self.url, client_options=options, retry_config=retries)

    @contextmanager
    def _errors(self) -> Iterator[None]:
        from obstore.exceptions import BaseError

        try:
            with work_marks.allowing(work_marks.STORAGE_WAIT_S):  # requests have timeouts of their own
                yield
        except StoreError:
            raise
        except (BaseError, OSError, ValueError, NotImplementedError) as error:
            raise StoreError(f"the mirror {self.url} cannot be used: {_cause(error)}") from None

    def read(self, key: str, start: int = 0, length: int | None = None) -> bytes | None:
        """Return an object from ``start`` on, at most ``length`` bytes of it; None if it does not exist."""
        from obstore.exceptions import NotFoundError

        with self._errors():
            try:
                return self._read(key, start, math.inf if length is None else start + length)
            except FileNotFoundError, NotFoundError:
                return None

    def _read(self, key: str, start: int, end: float) -> bytes:
        """Read in pieces that each fit into one timeout."""
        if self._folder is not None:
            # obstore refuses every range of an empty file, such as a power cut leaves.
            with open(self._folder / key, "rb") as file:
                file.seek(start)
                return file.read(-1 if end == math.inf else int(end - start))
        piece_bytes = CHUNK_BYTES if self._patient else SMALL_BYTES
        pieces = []
        while start < end:
            response = self._store.get(key, options={"range": (start, int(min(end, start + piece_bytes)))})
            end = min(end, response.meta["size"])
            pieces.append(response.bytes())
            start += piece_bytes
        return b"".join(pieces)

    def modified(self, key: str) -> datetime | None:
        """Return when an object was written, by the store's clock; None if it does not exist."""
        return self._head(key).get("last_modified")

    def size(self, key: str) -> int | None:
        """Return the size of an object [bytes]; None if it does not exist."""
        return self._head(key).get("size")

    def _head(self, key: str) -> dict[str, Any]:
        from obstore.exceptions import NotFoundError

        with self._errors():
            try:
                return dict(self._store.head(key))
            except FileNotFoundError, NotFoundError:
                return {}

    def write(self, key: str, content: bytes | Path) -> None:
        """Write an object; it survives a power cut once this returns."""
        with self._errors():
            self._store.put(key, content, chunk_size=CHUNK_BYTES, max_concurrency=4)
            if self._folder is not None:
                _sync_up_to(self._folder, self._folder / key)

    def create(self, key: str, content: bytes) -> bool:
        """Write an object unless it exists, atomically and durably; return whether it was written."""
        from obstore.exceptions import AlreadyExistsError, PreconditionError

        with self._errors():
            if self._folder is not None:
                return _create_file(self._folder, key, content)
            # A conditional write cannot be cut into pieces, so a large one gets a timeout for each.
            pieces = math.ceil(len(content) / SMALL_BYTES)
            store = self._store if pieces <= 1 else self._open(pieces * SHORT_TIMEOUT)
            try:
                store.put(key, content, mode="create")
            except AlreadyExistsError, PreconditionError:
                return False
        return True

    def children(self, prefix: str = "") -> list[str]:
        """Return the keys and key prefixes one level below a prefix."""
        with self._errors():
            listing = self._store.list_with_delimiter(prefix or None)
        # A cloud's console makes a "folder" as an empty object, which is listed under the prefix's own name.
        folder_keys = (prefix, urlsplit(self.url).path.strip("/"))
        keys = [meta["path"] for meta in listing["objects"] if meta["size"] or meta["path"] not in folder_keys]
        return [*listing["common_prefixes"], *keys]

    def keys_after(self, prefix: str, key: str) -> list[str]:
        """Return the keys below a prefix that sort after ``key``."""
        with self._errors():
            return [meta["path"] for meta in self._store.list(prefix, offset=key).collect()]

    def keys_below(self, prefix: str) -> list[str]:
        with self._errors():
            return [meta["path"] for meta in self._store.list(prefix).collect()]

    def delete(self, key: str) -> None:
        with self._errors():
            self._store.delete(key)

    def delete_all(self, prefix: str) -> None:
        for key in self.keys_below(prefix):
            self.delete(key)

    def check_conditional_writes(self) -> None:
        """Refuse a store that cannot be written, or that lets a second put-if-absent succeed."""
        prefix = f"{PROBES}/{secrets.token_hex(8)}"
        outcomes = [self.create(f"{prefix}/probe", content) for content in (b"first", b"second")]
        self.delete_all(prefix)
        if outcomes[1]:
            raise StoreError(f"the mirror {self.url} cannot be used: {NO_CONDITIONS}")


def _create_file(root: Path, key: str, content: bytes) -> bool:
    """Link a file to its name only once it is on the disk; obstore's `LocalStore` never syncs."""
    path = root / key
    path.parent.mkdir(parents=True, exist_ok=True)
    draft = path.with_name(f"{path.name}#{secrets.randbits(63)}")  # obstore lists no name of this form
    try:
        draft.write_bytes(content)
        sync_to_disk(draft)
        os.link(draft, path)
    except FileExistsError:
        return False
    finally:
        draft.unlink(missing_ok=True)
    _sync_up_to(root, path.parent)
    return True


def _sync_up_to(root: Path, path: Path) -> None:
    for each in (path, *path.parents):
        if each.is_relative_to(root):
            sync_to_disk(each)


def _cause(error: Exception) -> str:
    text = str(error)
    kind = type(error).__name__
    if kind in ("NotSupportedError", "NotImplementedError"):
        return NO_CONDITIONS
    for pattern, cause in _CAUSES:
        if re.search(pattern, text):
            return cause
    if isinstance(error, OSError) and error.strerror:
        return error.strerror
    status = re.search(r"status code: (\d{3}[A-Za-z ]*)", text)
    return f"the store answers {status[1].strip()}" if status else f"obstore raised {kind}"
