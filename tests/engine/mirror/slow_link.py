"""A relay on loopback before a syncer's two ports, which limits the bytes a second in each direction."""

import socket
import threading
import time
from contextlib import contextmanager, suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer

PIECE_BYTES = 1400


class SlowLink:
    """The link; new connections go to ``target_port`` and the next, which may be changed while it runs."""

    def __init__(self, bytes_per_s):
        self.bytes_per_s = bytes_per_s
        self.target_port = 0
        self.address = ""
        self.up = threading.Lock()
        self.down = threading.Lock()

    def carry(self, source, sink, direction):
        with suppress(OSError):
            while piece := source.recv(PIECE_BYTES):
                with direction:  # both ports share it
                    time.sleep(len(piece) / self.bytes_per_s)
                sink.sendall(piece)
        for end in (source, sink):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class Port(ThreadingTCPServer):
    daemon_threads = True

    def __init__(self, port, link, offset):
        super().__init__(("127.0.0.1", port), Relay)
        self.link = link
        self.offset = offset


class Relay(BaseRequestHandler):
    def handle(self):
        link = self.server.link
        address = "127.0.0.1", link.target_port + self.server.offset
        with suppress(OSError), socket.create_connection(address) as target:
            back = threading.Thread(target=link.carry, args=(target, self.request, link.down), daemon=True)
            back.start()
            link.carry(self.request, target, link.up)
            back.join()


def adjacent_ports(link):
    while True:
        first = Port(0, link, 0)
        try:
            return first, Port(first.server_address[1] + 1, link, 1)
        except OSError:
            first.server_close()


@contextmanager
def slow_link(bytes_per_s):
    link = SlowLink(bytes_per_s)
    ports = adjacent_ports(link)
    link.address = f"tcp://127.0.0.1:{ports[0].server_address[1]}"
    for port in ports:
        threading.Thread(target=port.serve_forever, daemon=True).start()
    try:
        yield link
    finally:
        for port in ports:
            port.shutdown()
            port.server_close()
