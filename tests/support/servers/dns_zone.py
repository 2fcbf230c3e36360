"""DNS server for tests. All names resolve to one address, and TXT records come from a file that tests can change.

    dns_zone.py ADDRESS FILE DEFAULT_ADDRESS

The server listens on port 53 of ADDRESS, prints "listening", and is authoritative for `example.com`. Each line of FILE holds a
name and a TXT value.
"""

from __future__ import annotations

import socket
import struct
import sys
from pathlib import Path

from stackd.net.dns.message import InvalidQuery, build_response, parse_query, wire_name

A, NS, TXT = 1, 2, 16
ZONE, SERVER = wire_name("example.com"), wire_name("ns.example.com")


def record(kind: int, data: bytes) -> bytes:
    return b"\xc0\x0c" + struct.pack(">HHIH", kind, 1, 0, len(data)) + data


def txt_values(file: Path, name: bytes) -> list[str]:
    lines = [line.split() for line in file.read_text().splitlines()] if file.exists() else []
    return [text for owner, text in lines if wire_name(owner) == name]


def main(address: str, file: str, default_address: str) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind((address, 53))
        print("listening", flush=True)
        while True:
            question, client = server.recvfrom(4096)
            try:
                query = parse_query(question)
            except InvalidQuery as refusal:
                server.sendto(refusal.reply, client)
                continue
            found: list[bytes] = []
            if query.kind == A:
                found = [record(A, socket.inet_aton(address if query.name == SERVER else default_address))]
            elif query.kind == NS and query.name == ZONE:
                found = [record(NS, SERVER)]
            elif query.kind == TXT:
                found = [record(TXT, bytes((len(text),)) + text.encode()) for text in txt_values(Path(file), query.name)]
            server.sendto(build_response(question, query, found), client)


if __name__ == "__main__":
    main(*sys.argv[1:])
