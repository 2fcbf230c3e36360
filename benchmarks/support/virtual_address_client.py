"""What a virtual address costs, measured by a client in the network namespace of a task: `virtual_address.py DIRECT VIRTUAL`.

Both lead to the server (`virtual_address.py ADDRESS`). They are used in turn, so that other work on the machine meets both.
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
PIECE = bytes(1 << 20)


def serve(address: str) -> None:
    """Take all that clients send."""
    with socket.create_server((address, PORT), backlog=1024) as listener:
        print("listens", flush=True)
        while True:
            client, _ = listener.accept()
            with client:
                while client.recv_into(_taken):
                    pass


_taken = bytearray(PIECE)


def connect(address: str) -> float:
    """Seconds until a connection is there."""
    with socket.socket() as client:
        began = time.perf_counter()
        client.connect((address, PORT))
        return time.perf_counter() - began


def send(address: str) -> float:
    """Bytes per second."""
    with socket.create_connection((address, PORT)) as client:
        sent, began = 0, time.perf_counter()
        while time.perf_counter() - began < TURN_SECONDS:
            sent += client.send(PIECE)
        return sent / (time.perf_counter() - began)


def ask(*addresses: str) -> dict[str, list[float]]:
    """Median seconds for a connection, and bytes per second, for each address."""
    took = [[connect(address) for address in addresses] for _ in range(CONNECTIONS)]
    sent = [[send(address) for address in addresses] for _ in range(TURNS)]
    return {
        name: [statistics.median(one) for one in zip(*rows, strict=True)] for name, rows in (("took", took), ("sent", sent))
    }


if __name__ == "__main__":
    if len(sys.argv) == 2:
        serve(sys.argv[1])
    print(json.dumps(ask(*sys.argv[1:])))
