"""A TCP relay that delays data in both directions, to put a round trip between a client and a server on the same host.

    slow_link.py MILLISECONDS LISTEN_PORT:TARGET_PORT...

It connects from the client's own loopback address, and prints one line once it listens.
"""

from __future__ import annotations

import asyncio
import sys
from functools import partial


async def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay: float) -> None:
    loop, queue = asyncio.get_running_loop(), asyncio.Queue[tuple[float, bytes]]()

    async def deliver() -> None:
        while True:
            due, data = await queue.get()
            await asyncio.sleep(due - loop.time())
            if not data:
                return writer.close()
            writer.write(data)

    delivery = asyncio.create_task(deliver())
    try:
        while data := await reader.read(1 << 20):
            queue.put_nowait((loop.time() + delay, data))
    finally:
        queue.put_nowait((loop.time() + delay, b""))
        await delivery


async def relay(port: int, delay: float, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    source = writer.get_extra_info("peername")[0], 0
    back, forth = await asyncio.open_connection("127.0.0.1", port, local_addr=source)
    await asyncio.gather(carry(reader, forth, delay), carry(back, writer, delay), return_exceptions=True)


async def main(milliseconds: str, *ports: str) -> None:
    for listen, target in (pair.split(":") for pair in ports):
        await asyncio.start_server(partial(relay, int(target), int(milliseconds) / 2000), "127.0.0.1", int(listen))
    print("ready", flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
