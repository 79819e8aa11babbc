"""Two network namespaces with a cable between them, which the kernel can narrow (``tc tbf``)."""

import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.engine.real_runs import tiny
from workbench.training.tensors.initial_weights import fragmentation_of

# Addresses of the two hosts; they exist only between them.
NEAR = "10.213.77.1"
FAR = "10.213.77.2"


def ip(*words: str) -> None:
    """Change networks, or skip the test where that is not allowed."""
    try:
        done = subprocess.run(["ip", *words], capture_output=True, text=True, check=False)
    except OSError as error:
        pytest.skip(f"no network namespaces: {error}")
    if done.returncode:
        pytest.skip(f"no network namespaces: ip {' '.join(words)}: {done.stderr.strip()}")


@contextmanager
def connected_hosts() -> Iterator[tuple[str, str]]:
    """Yield the names of two network namespaces with a cable between them."""
    near, far = (f"wb-{os.getpid()}-{side}" for side in ("near", "far"))
    try:
        for name in (near, far):
            ip("netns", "add", name)
            ip("-n", name, "link", "set", "lo", "up")
        ip("-n", near, "link", "add", "cable", "type", "veth", "peer", "name", "cable", "netns", far)
        for name, address in ((near, NEAR), (far, FAR)):
            ip("-n", name, "address", "add", f"{address}/30", "dev", "cable")
            ip("-n", name, "link", "set", "cable", "up")
        yield near, far
    finally:
        for name in (near, far):
            subprocess.run(["ip", "netns", "delete", name], capture_output=True, check=False)


def count_params(values):
    return sum(fragmentation_of(tiny(**values)).sizes)


def narrowed(namespaces, bytes_per_s):
    """Narrow both directions of the cable; return the commands that lead to the near host and the far one."""
    here, there = (["ip", "netns", "exec", name] for name in namespaces)
    shape = ("root", "tbf", "rate", f"{bytes_per_s}bps", "burst", "8kb", "latency", "200ms")
    for within in (here, there):
        subprocess.run([*within, "tc", "qdisc", "replace", "dev", "cable", *shape], check=True)
    return here, there


def slowly(condition):
    time.sleep(0.5)  # asking for the status more often would keep a core busy
    return condition()
