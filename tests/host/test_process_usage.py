"""The waits of a process's threads, as the watchdog reads them."""

import os
import socket
import threading

import pytest

from tests.engine.real_runs import until
from workbench.host.process_usage import read_counters


@pytest.mark.parametrize("timeout_s", [None, 600.0])
def test_a_thread_that_downloads_waits_for_input_and_one_at_a_lock_does_not(timeout_s):
    released = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as server:
        client = socket.create_connection(server.getsockname(), timeout_s)
        downloading = threading.Thread(target=client.recv, args=(1,))
        locked = threading.Thread(target=released.wait)
        downloading.start()
        locked.start()
        thread_ids = [downloading.native_id, locked.native_id]
        try:
            expected = {downloading.native_id}
            until(lambda: read_counters(os.getpid(), thread_ids).threads_on_input == expected, "it waits")
        finally:
            released.set()
            client.shutdown(socket.SHUT_RDWR)
            downloading.join()
            locked.join()
            client.close()
