"""Stores as they behave: errors that pass, requests without an answer, folders of a console, and power cuts."""

import os
import re
import threading
from collections import Counter
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.object_stores import only_aws, s3_environment
from workbench.config import ConfigError
from workbench.engine.mirror.supervision import new_mirror
from workbench.supervisor.lease import LeaseEntry, MirrorContents
from workbench.tape.mirror import bucket as buckets
from workbench.tape.mirror import bundles
from workbench.tape.mirror.bucket import Bucket, StoreError
from workbench.tape.mirror.copies import open_mirror
from workbench.tape.mirror.log import MirrorDamaged, MirrorLog

URL = "s3://runs/run"
ENTRY = LeaseEntry(1, "holder", 30.0, MirrorContents())
FILES = {f"snapshots/1/part{number}": bytes([number]) * 1000 * number for number in range(6)}
FAILING = "snapshots/1/part5"


class S3(BaseHTTPRequestHandler):
    """One bucket in ``server.objects``; ``server.errors`` lists the next statuses for keys that end in a name."""

    protocol_version = "HTTP/1.1"

    def answer(self, status, body=b"", **headers):
        self.send_response(status)
        always = {"ETag": '"1"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT", "Content-Length": len(body)}
        for name, value in (always | headers).items():
            self.send_header(name.replace("_", "-"), str(value))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def handle_any(self):
        objects = self.server.objects
        key = self.path.removeprefix("/runs/")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests[self.command, key.rpartition("/")[2]] += 1
        if statuses := next((left for name, left in self.server.errors.items() if key.endswith(name)), None):
            status = statuses.pop()
            return self.answer(status) if status else self.server.closing.wait()
        if "list-type" in self.path:
            return self.answer(200, self.listing())
        if self.command == "PUT":
            if "If-None-Match" in self.headers and key in objects:
                return self.answer(412)
            objects[key] = body
            return self.answer(200)
        if key not in objects:
            return self.answer(404)
        if self.command == "HEAD":
            return self.answer(200, objects[key])
        first, last = map(int, re.findall(r"\d+", self.headers["Range"]))
        piece = objects[key][first : last + 1]
        return self.answer(206, piece, Content_Range=f"bytes {first}-{first + len(piece) - 1}/{len(objects[key])}")

    do_GET = do_PUT = do_HEAD = handle_any

    def listing(self):
        keys = [key for key in self.server.objects if "/" not in key.removeprefix("run/") and "delimiter" in self.path]
        rows = "".join(
            f"<Contents><Key>{key}</Key><Size>{len(self.server.objects[key])}</Size>"
            "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for key in keys
        )
        return f"<ListBucketResult>{rows}</ListBucketResult>".encode()

    def log_message(self, *words):
        pass


@pytest.fixture
def server(real_processes, monkeypatch):
    backoff = {"init_backoff": timedelta(milliseconds=1), "max_backoff": timedelta(milliseconds=2)}
    monkeypatch.setitem(buckets.BULK_RETRIES, "backoff", backoff)
    with ThreadingHTTPServer(("127.0.0.1", 0), S3) as server:
        server.objects = {}
        server.errors = {}
        server.requests = Counter()
        server.closing = threading.Event()
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        with only_aws(s3_environment(server.server_port, "key", "secret")):
            yield server
        server.closing.set()
        server.shutdown()


@pytest.fixture
def source(tmp_path):
    for path, content in FILES.items():
        (tmp_path / "source" / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "source" / path).write_bytes(content)
    return tmp_path / "source"


def files_below(root):
    return {path.relative_to(root).as_posix(): path.read_bytes() for path in root.rglob("*") if path.is_file()}


@pytest.mark.parametrize("status", [503, 429, 500])
def test_bulk_transfers_outlast_errors(server, source, tmp_path, status):
    server.errors[FAILING] = [status] * 30
    prefix = bundles.BundleUpload(Bucket(URL).bulk, "checkpoint-1", 1).run(source, list(FILES))
    server.errors[FAILING] = [status] * 30
    bundles.download(Bucket(URL), prefix, tmp_path / "copy")
    assert files_below(tmp_path / "copy") == FILES
    assert server.requests["PUT", "part5"] == 31


def test_a_repeated_transfer_keeps_the_finished_files(server, source, tmp_path):
    upload = bundles.BundleUpload(Bucket(URL).bulk, "checkpoint-1", 1)
    server.errors[FAILING] = [400]
    with pytest.raises(StoreError):
        upload.run(source, list(FILES))
    prefix = upload.run(source, list(FILES))
    assert [server.requests["PUT", f"part{number}"] for number in range(6)] == [1, 1, 1, 1, 1, 2]

    server.errors[FAILING] = [400]
    with pytest.raises(StoreError):
        bundles.download(Bucket(URL), prefix, tmp_path / "copy")
    assert not (tmp_path / "copy" / "snapshots").exists()
    bundles.download(Bucket(URL), prefix, tmp_path / "copy")
    assert [server.requests["GET", f"part{number}"] for number in range(1, 6)] == [1] * 5
    assert files_below(tmp_path / "copy") == FILES


def test_the_log_is_read_in_pieces_with_the_short_timeout(server, monkeypatch):
    monkeypatch.setattr(buckets, "SMALL_BYTES", 1000)
    log = MirrorLog(Bucket(URL))
    segment = os.urandom(3500)
    assert log.create(0, ENTRY, segment)
    assert log.read(0) == (ENTRY, segment)
    assert server.requests["GET", "0000000000"] == 4

    monkeypatch.setattr(buckets, "SHORT_TIMEOUT", timedelta(milliseconds=200))
    monkeypatch.setattr(buckets, "LONG_TIMEOUT", timedelta(days=1))
    server.errors["0000000000"] = [None] * 3
    with pytest.raises(StoreError) as failed:
        MirrorLog(Bucket(URL)).read(0)
    assert failed.value.transient


def test_a_folder_made_in_a_console_is_free(server):
    server.objects["run/"] = b""
    assert new_mirror(URL, 30.0).url == URL
    server.objects["run/notes.txt"] = b""
    with pytest.raises(ConfigError):
        new_mirror(URL, 30.0)


def test_a_folder_mirror_is_on_the_disk_before_the_log_names_it(source, tmp_path, monkeypatch):
    mirror = tmp_path / "mirror"
    synced = {}
    entry = mirror / "log" / "0000000000"
    monkeypatch.setattr(buckets, "sync_to_disk", lambda path: synced.setdefault(path.stat().st_ino, entry.exists()))
    bucket = Bucket(mirror, create=True)
    bundles.BundleUpload(bucket.bulk, "checkpoint-1", 1).run(source, list(FILES))
    assert MirrorLog(bucket).create(0, ENTRY, b"")
    assert not MirrorLog(bucket).create(0, ENTRY, b"other")
    synced_after_the_entry = [path for path in (mirror, *mirror.rglob("*")) if synced[path.stat().st_ino]]
    assert synced_after_the_entry == [entry.parent]
    assert open_mirror(mirror).entry == ENTRY


def test_an_empty_entry_is_named(tmp_path):
    (tmp_path / "log").mkdir()
    (tmp_path / "log" / "0000000000").touch()
    with pytest.raises(MirrorDamaged, match="log/0000000000"):
        open_mirror(tmp_path)
