"""What of a request's head is changed on its way to the engine, and what isn't."""

from __future__ import annotations

from stackd.daemon.engine_proxy import rewritten


def test_a_version_that_the_engine_no_longer_speaks_becomes_its_oldest() -> None:
    old = rewritten(b"GET /v1.24/containers/json HTTP/1.1\r\nHost: x\r\n\r\n", (1, 44))
    assert old == b"GET /v1.44/containers/json HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"


def test_newer_versions_and_none_stay() -> None:
    for line in (b"GET /v1.50/info HTTP/1.1", b"GET /info HTTP/1.1"):
        assert rewritten(line + b"\r\nHost: x\r\n\r\n", (1, 44)).startswith(line + b"\r\n")


def test_who_upgrades_keeps_the_connection() -> None:
    head = b"POST /v1.41/exec/1/start HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 2\r\n\r\n"
    assert rewritten(head, (1, 24)) == head


def test_a_body_that_was_read_goes_along_with_its_length() -> None:
    head = b"POST /networks/create HTTP/1.1\r\nTransfer-Encoding: chunked\r\nConnection: keep-alive\r\n\r\n"
    wanted = b"POST /networks/create HTTP/1.1\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}"
    assert rewritten(head, (1, 24), b"{}") == wanted
