"""A task can be stopped while its DNS server starts."""

import asyncio
import socket

import pytest

from stackd.net.dns.server import DnsSockets, _TaskHandler


@pytest.mark.parametrize("iterations", range(4))
def test_closed_sockets_leave_the_event_loop_whenever_the_start_is_cancelled(iterations):
    async def main():
        sockets = DnsSockets(socket.socket(type=socket.SOCK_DGRAM), socket.create_server(("127.0.0.1", 0)))
        descriptors = [sockets.datagrams.fileno(), sockets.stream.fileno()]
        handler = _TaskHandler(sockets, None, None)
        opening = asyncio.create_task(handler.open())
        for _ in range(iterations):
            await asyncio.sleep(0)
        opening.cancel()
        await asyncio.wait([opening])
        handler.close()
        return [asyncio.get_running_loop().remove_reader(descriptor) for descriptor in descriptors]

    assert asyncio.run(main()) == [False, False], "the next socket with that number would never be read"
