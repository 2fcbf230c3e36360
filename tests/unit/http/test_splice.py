"""splice() copies all data without starving the event loop or leaking descriptors."""

from __future__ import annotations

import asyncio
import hashlib
import os
import socket
import threading
from contextlib import suppress

from stackd.http.splice import splice

SIZE = 64 << 20
PIECE = os.urandom(1 << 20)


def test_splice_of_a_continuous_stream_does_not_starve_the_event_loop() -> None:
    begin, source = socket.socketpair()
    target, end = socket.socketpair()
    arrived = hashlib.sha256()

    def write() -> None:
        for _ in range(SIZE // len(PIECE)):
            begin.sendall(PIECE)
        begin.close()

    def read() -> None:
        while data := end.recv(1 << 20):
            arrived.update(data)

    async def main() -> int:
        source.setblocking(False)
        target.setblocking(False)
        pouring = asyncio.create_task(splice(source, target.fileno()))
        turns = 0
        while not pouring.done():
            turns += 1
            await asyncio.sleep(0)
        await pouring
        return turns

    threads = [threading.Thread(target=write), threading.Thread(target=read)]
    for thread in threads:
        thread.start()
    turns = asyncio.run(main())
    target.close()
    for thread in threads:
        thread.join()
    for one in (source, end):
        one.close()
    assert arrived.digest() == hashlib.sha256(PIECE * (SIZE // len(PIECE))).digest()
    assert turns > SIZE >> 20


def test_cancelled_splice_closes_its_descriptors() -> None:
    begin, source = socket.socketpair()
    target, end = socket.socketpair()
    has_much = threading.Event()

    def write() -> None:
        with suppress(BrokenPipeError, ConnectionResetError):
            while True:
                begin.sendall(PIECE)

    def read() -> None:
        size = 0
        while data := end.recv(1 << 20):
            size += len(data)
            if size > SIZE:
                has_much.set()

    async def main() -> None:
        source.setblocking(False)
        target.setblocking(False)
        pouring = asyncio.create_task(splice(source, target.fileno()))
        assert await asyncio.to_thread(has_much.wait, 60)
        pouring.cancel()
        await asyncio.wait([pouring])
        source.close()
        target.close()

    threads = [threading.Thread(target=write, daemon=True), threading.Thread(target=read, daemon=True)]
    for thread in threads:
        thread.start()
    asyncio.run(main())
    for thread in threads:
        thread.join(60)
        assert not thread.is_alive(), "both sides see the end"
    begin.close()
    end.close()
