"""A simulated network link: a TCP proxy on 127.0.0.1 that adds latency and limits bandwidth.

Packet loss and TCP slow start are not simulated.
"""

import contextlib
import multiprocessing
import queue
import random
import socket
import threading
import time
from typing import Self

HOST = "127.0.0.1"
READ_BYTES = 1 << 20
# Data in flight in one direction. Twice this per round trip is Linux's largest default send window.
IN_FLIGHT_BYTES = 2 << 20
# A link with limited bandwidth transfers data in slices of this duration.
SLICE_SECONDS = 0.05


class Direction:
    """Forwards one direction of a connection, delivering each read `delay` plus up to `jitter` seconds later."""

    def __init__(self, sender: socket.socket, receiver: socket.socket, delay: float, rate: float, jitter: float) -> None:
        self.sender, self.receiver, self.delay, self.rate = sender, receiver, delay, rate
        self.jitter = jitter
        self.pending: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()
        self.in_flight = 0
        self.delivered = threading.Condition()

    def receive(self) -> None:
        size = max(1, int(self.rate * SLICE_SECONDS)) if self.rate else READ_BYTES
        with contextlib.suppress(OSError):
            while data := self.sender.recv(size):
                if self.rate:
                    time.sleep(len(data) / self.rate)
                with self.delivered:
                    self.delivered.wait_for(lambda: self.in_flight < IN_FLIGHT_BYTES)
                    self.in_flight += len(data)
                self.pending.put((time.monotonic() + self.delay + random.uniform(0, self.jitter), data))
        self.pending.put((time.monotonic() + self.delay, b""))

    def deliver(self) -> None:
        while True:
            due, data = self.pending.get()
            if (wait := due - time.monotonic()) > 0:
                time.sleep(wait)
            with contextlib.suppress(OSError):
                if data:
                    self.receiver.sendall(data)
                else:
                    self.receiver.shutdown(socket.SHUT_RDWR)
            if not data:
                return
            with self.delivered:
                self.in_flight -= len(data)
                self.delivered.notify()


def forward(client: socket.socket, port: int, rtt: float, rate: float, jitter: float) -> None:
    time.sleep(rtt)  # the TCP handshake
    with contextlib.suppress(OSError), client, socket.create_connection((HOST, port)) as server:
        threads = []
        for sender, receiver in ((client, server), (server, client)):
            sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            direction = Direction(sender, receiver, rtt / 2, rate, jitter)
            threads += [threading.Thread(target=direction.receive), threading.Thread(target=direction.deliver)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()


def serve(listener: socket.socket, port: int, rtt: float, rate: float, jitter: float) -> None:
    while True:
        client, _ = listener.accept()
        threading.Thread(target=forward, args=(client, port, rtt, rate, jitter)).start()


class Link:
    """A context manager whose `port` leads to `server_port`. The bandwidth limit is per connection."""

    def __init__(self, server_port: int, rtt_ms: float = 0, megabytes_per_second: float = 0,
                 jitter_ms: float = 0) -> None:
        self.port = server_port
        self.process: multiprocessing.process.BaseProcess | None = None
        if rtt_ms or megabytes_per_second:
            with socket.create_server((HOST, 0), backlog=512) as listener:
                self.port = listener.getsockname()[1]
                arguments = (listener, server_port, rtt_ms / 1e3, megabytes_per_second * 1e6, jitter_ms / 1e3)
                self.process = multiprocessing.get_context("fork").Process(target=serve, args=arguments)
                self.process.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process:
            self.process.kill()
            self.process.join()
