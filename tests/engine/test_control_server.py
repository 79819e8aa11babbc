"""Answers of the control socket arrive whole, however small the system's socket buffers are."""

import socket
from contextlib import closing

from workbench.engine.control import ControlServer
from workbench.engine.runtime_folder import RuntimeFolder
from workbench.engine.transport.control_link import ProcessLink


def test_an_answer_that_is_larger_than_the_socket_buffer_arrives(tmp_path, request):
    runtime = RuntimeFolder.create()
    request.addfinalizer(runtime.remove)
    answer = {"status": "x" * 1_000_000}
    with closing(ControlServer(tmp_path, runtime.path)) as server, socket.socket(socket.AF_UNIX) as sock:
        sock.connect(server.listener.getsockname())
        client = ProcessLink(sock)
        server.accept().send(answer)
        assert client.read() == []
        while server.flush():
            assert client.read() == []
        assert client.read() == [answer]
