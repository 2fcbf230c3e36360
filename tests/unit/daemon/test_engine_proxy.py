"""Tests of how the proxy rewrites request heads for the Docker Engine."""

from __future__ import annotations

from stackd.daemon.engine_proxy import rewrite_request


def test_proxy_raises_an_old_api_version_to_the_engines_minimum() -> None:
    old = rewrite_request(b"GET /v1.24/containers/json HTTP/1.1\r\nHost: x\r\n\r\n", (1, 44))
    assert old == b"GET /v1.44/containers/json HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"


def test_proxy_keeps_newer_and_missing_api_versions() -> None:
    for line in (b"GET /v1.50/info HTTP/1.1", b"GET /info HTTP/1.1"):
        assert rewrite_request(line + b"\r\nHost: x\r\n\r\n", (1, 44)).startswith(line + b"\r\n")


def test_proxy_keeps_the_connection_open_for_upgrade_requests() -> None:
    head = b"POST /v1.41/exec/1/start HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 2\r\n\r\n"
    assert rewrite_request(head, (1, 24)) == head


def test_proxy_sends_an_already_read_body_with_a_content_length() -> None:
    head = b"POST /networks/create HTTP/1.1\r\nTransfer-Encoding: chunked\r\nConnection: keep-alive\r\n\r\n"
    wanted = b"POST /networks/create HTTP/1.1\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}"
    assert rewrite_request(head, (1, 24), b"{}") == wanted
