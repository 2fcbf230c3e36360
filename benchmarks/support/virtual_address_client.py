"""Client and server that measure the overhead of a virtual IP from inside a task's network namespace.

With one address as argument, this script is the server. With two (direct and virtual), it is the client. The client alternates
between them, so that other load on the machine affects both.
"""

from __future__ import annotations

import json
import socket
import statistics
import sys
import time

PORT = 80
CONNECTIONS = 4_000
TURNS = 100
TURN_SECONDS = 0.05
CHUNK = bytes(1 << 20)


def serve(address: str) -> None:
    """Accept connections and discard all received data."""
    with socket.create_server((address, PORT), backlog=1024) as listener:
        print("listens", flush=True)
        while True:
            client, _ = listener.accept()
            with client:
                while client.recv_into(_buffer):
                    pass


_buffer = bytearray(CHUNK)


def connect(address: str) -> float:
    """Return the seconds needed to open a TCP connection."""
    with socket.socket() as client:
        began = time.perf_counter()
        client.connect((address, PORT))
        return time.perf_counter() - began


def send(address: str) -> float:
    """Send data for TURN_SECONDS, and return the throughput in bytes per second."""
    with socket.create_connection((address, PORT)) as client:
        sent, began = 0, time.perf_counter()
        while time.perf_counter() - began < TURN_SECONDS:
            sent += client.send(CHUNK)
        return sent / (time.perf_counter() - began)


def measure(*addresses: str) -> dict[str, list[float]]:
    """Return the median connect time in seconds ("took") and throughput in bytes per second ("sent") for each address."""
    took = [[connect(address) for address in addresses] for _ in range(CONNECTIONS)]
    sent = [[send(address) for address in addresses] for _ in range(TURNS)]
    return {
        name: [statistics.median(one) for one in zip(*rows, strict=True)] for name, rows in (("took", took), ("sent", sent))
    }


if __name__ == "__main__":
    if len(sys.argv) == 2:
        serve(sys.argv[1])
    print(json.dumps(measure(*sys.argv[1:])))
