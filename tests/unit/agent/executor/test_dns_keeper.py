"""The DNS keeper doesn't outlive its use."""

import socket
import time

from stackd.agent.executor.keeper import server


def test_keeper_that_never_gets_a_container_ends(monkeypatch):
    started_at = time.monotonic()
    with socket.create_server(("127.0.0.1", 0)) as control:
        keeper = server.DnsKeeper(control)
        monkeypatch.setattr(server.time, "monotonic", lambda: started_at + 1)
        assert keeper.is_needed
        monkeypatch.setattr(server.time, "monotonic", lambda: started_at + 600)
        assert not keeper.is_needed
