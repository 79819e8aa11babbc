"""Object stores for tests: MinIO on loopback where it is installed, else a folder."""

import os
import secrets
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.engine.real_runs import GUARD_S, until
from workbench.tape.mirror.bucket import Bucket, StoreError

MINIO = shutil.which("minio")
WITHOUT_MINIO = "minio is not on PATH: mirrors are tested with the folder store only (.ci/run installs it)"
BUCKET = "runs"


def s3_environment(port: int, key: str, secret: str) -> dict[str, str]:
    """Return endpoint, keys and region: a client that lacks one of them may ask a cloud's metadata service."""
    return {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
        "AWS_ACCESS_KEY_ID": key,
        "AWS_SECRET_ACCESS_KEY": secret,
        "AWS_REGION": "us-east-1",
    }


@contextmanager
def only_aws(variables: dict[str, str]) -> Iterator[None]:
    """Replace all AWS variables, so that none of the developer's own leads elsewhere."""
    before = {name: os.environ.pop(name) for name in list(os.environ) if name.startswith("AWS_")}
    os.environ.update(variables)
    try:
        yield
    finally:
        for name in variables:
            os.environ.pop(name, None)
        os.environ.update(before)


class FolderStore:
    secrets: tuple[str, ...] = ()

    def __init__(self, place: Path) -> None:
        self.root = place / "store"
        self.root.mkdir()

    def url(self, name: str) -> str:
        return (self.root / name).as_uri()


class Minio:
    """A server of its own; `stop` and `start` make an outage."""

    def __init__(self, place: Path) -> None:
        self.place = place
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            self.port = probe.getsockname()[1]
        self.secrets = (f"key{secrets.token_hex(6)}", secrets.token_hex(16))
        self.environment = s3_environment(self.port, *self.secrets)
        (place / "data" / BUCKET).mkdir(parents=True)

    def url(self, name: str) -> str:
        return f"s3://{BUCKET}/{name}"

    def start(self) -> None:
        variables = {
            "MINIO_ROOT_USER": self.secrets[0],
            "MINIO_ROOT_PASSWORD": self.secrets[1],
            "MINIO_UPDATE": "off",
            "MINIO_BROWSER": "off",
            "MINIO_CALLHOME_ENABLE": "off",
            "HOME": str(self.place),
        }
        words = ["server", str(self.place / "data"), "--address", f"127.0.0.1:{self.port}"]
        with open(self.place / "minio.log", "ab") as log:
            command = [str(MINIO), *words, "--certs-dir", str(self.place / "certs")]
            self.process = subprocess.Popen(command, env={**os.environ, **variables}, stdout=log, stderr=log)
        until(self._answers, "MinIO answers")

    def _answers(self) -> bool:
        assert self.process.poll() is None, (self.place / "minio.log").read_text()
        try:
            Bucket(self.url("")).children()
        except StoreError:
            return False
        return True

    def stop(self) -> None:
        self.process.kill()
        self.process.wait(GUARD_S)


@contextmanager
def object_store(place: Path) -> Iterator[Minio | FolderStore]:
    """Yield the best store that there is; meanwhile this process and its children have its credentials."""
    if MINIO is None:
        yield FolderStore(place)
        return
    store = Minio(place)
    with only_aws(store.environment):
        try:
            store.start()
            yield store
        finally:
            store.stop()


def objects(url: str) -> dict[str, bytes]:
    """Return everything in a mirror by key."""
    bucket = Bucket(url)
    keys = [key for prefix in bucket.children() for key in bucket.keys_after(prefix, "")]
    return {key: bucket.read(key) or b"" for key in keys}
