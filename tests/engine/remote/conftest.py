"""Fixtures of the tests across machines."""

import socket

import pytest


@pytest.fixture
def port() -> int:
    """The first of two ports on this machine that nobody uses."""
    while True:
        with socket.socket() as first, socket.socket() as second:
            first.bind(("127.0.0.1", 0))
            try:
                second.bind(("127.0.0.1", first.getsockname()[1] + 1))
            except OSError:
                continue
            return int(first.getsockname()[1])
