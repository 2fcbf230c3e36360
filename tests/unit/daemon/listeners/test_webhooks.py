"""Tests of the webhook listener: authentication, coalescing of polls, and TLS."""

from __future__ import annotations

import asyncio
import gc
import hashlib
import hmac
import json
import weakref
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from stackd.api.control.service import SyncRequest
from stackd.base.errors import Refused
from stackd.daemon.listeners import webhooks
from stackd.daemon.listeners.webhooks import serve_hooks
from stackd.daemon.roles import webhook_handler
from stackd.util.http import tls_context
from tests.support.clients.raw_http import connected
from tests.support.fakes.hooked_manager import SECRET, Manager
from tests.support.pki.certificates import Authority


def message(path: str = "/hooks/main", secret: str = SECRET, body: bytes = b'{"ref": "refs/heads/main"}') -> bytes:
    digest = hmac.new(secret.encode(), body, hashlib.sha256).hexdigest()
    head = f"POST {path} HTTP/1.1\r\nHost: h\r\nX-Hub-Signature-256: sha256={digest}\r\nContent-Length: {len(body)}\r\n"
    return f"{head}Connection: close\r\n\r\n".encode() + body


async def send_request(port: int, request: bytes, **options: Any) -> tuple[int, bytes]:
    async with connected(port, **options) as client:
        await client.send(request)
        head, _, body = (await client.rest()).partition(b"\r\n\r\n")
        return int(head.split()[1]), body


def test_only_a_correctly_signed_webhook_triggers_a_sync() -> None:
    async def main() -> None:
        manager = Manager()
        async with serve_hooks("127.0.0.1", 0, lambda: manager, None, None) as port:
            for request in (
                message(secret="guessed"),
                message("/hooks/other"),
                message("/hooks/other", secret=""),
                b"POST /hooks/main HTTP/1.1\r\nHost: h\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
            ):
                assert (await send_request(port, request))[0] == 403
            assert (await send_request(port, b"GET /hooks/main HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n"))[0] == 405
            assert (await send_request(port, message("/")))[0] == 404
            assert manager.asked == []
            assert (await send_request(port, message()))[0] == 202
            status, body = await send_request(port, message("/hooks/main?wait"))
            assert (status, json.loads(body)["state"]) == (200, "rolling")
            assert manager.asked == [SyncRequest(source="main", only_news=True, only_sources=True)] * 2
            manager.error = Refused("source.suspended", "it is suspended")
            status, body = await send_request(port, message("/hooks/main?wait"))
            assert (status, json.loads(body)["code"]) == (409, "source.suspended")

    asyncio.run(main())


def test_webhooks_that_arrive_during_a_git_fetch_trigger_only_one_more_fetch() -> None:
    async def main() -> None:
        manager = Manager()
        manager.may_answer.clear()
        async with serve_hooks("127.0.0.1", 0, lambda: manager, None, None) as port:
            for _ in range(10):
                assert (await send_request(port, message()))[0] == 202
            assert len(manager.asked) == 1
            manager.may_answer.set()
            assert (await send_request(port, message("/hooks/main?wait")))[0] == 200
            assert len(manager.asked) <= 3

    asyncio.run(main())


def test_webhook_returns_503_on_a_node_that_is_not_a_manager() -> None:
    async def main() -> None:
        async with serve_hooks("127.0.0.1", 0, lambda: None, None, None) as port:
            assert (await send_request(port, message()))[0] == 503

    asyncio.run(main())


def test_public_webhook_listener_requires_a_certificate_and_reloads_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(webhooks, "RENEWAL_SECONDS", 0.01)
    authority, other = Authority(tmp_path), Authority(tmp_path, "other")
    certificate, key = authority.issue("server")

    async def main() -> None:
        manager = Manager()
        for pair in ((None, None), (key, key), (tmp_path / "missing", None)):
            with pytest.raises(Refused) as refused:
                async with serve_hooks("0.0.0.0", 0, lambda: manager, *pair):
                    pass
            assert refused.value.code == "api.hooks.certificate"
        async with serve_hooks("127.0.0.1", 0, lambda: manager, certificate, key) as port:
            assert (await send_request(port, message(), ssl=trusting(authority), server_hostname="localhost"))[0] == 202
            other.issue("server")  # overwrites the same files
            async with asyncio.timeout(10):
                while True:
                    try:
                        await send_request(port, message(), ssl=trusting(other), server_hostname="localhost")
                        break
                    except OSError:
                        await asyncio.sleep(0.01)

    asyncio.run(main())


def trusting(authority: Authority) -> Any:

    return tls_context(authority.certificate.read_text())


def test_a_rejected_webhook_leaves_nothing_in_memory(monkeypatch) -> None:
    signatures = weakref.WeakSet()

    class Signature(webhook_handler.WebhookSignature):
        def is_valid(self):
            signatures.add(self)
            return super().is_valid()

    async def main() -> None:
        async with serve_hooks("127.0.0.1", 0, Manager, None, None) as port:
            assert (await send_request(port, message(secret="guessed")))[0] == 403

    monkeypatch.setattr(webhook_handler, "WebhookSignature", Signature)
    asyncio.run(main())
    gc.collect()
    assert not signatures


UNSIGNED_HEAD = b"POST /hooks/main HTTP/1.1\r\nHost: h\r\nContent-Length: 1000\r\n\r\n"
SLOW_REQUESTS = {
    "unfinished head": b"POST /hooks/main HTTP/1.1\r\nHo",
    "unsigned": UNSIGNED_HEAD,
    "wrong signature": message(secret="guessed", body=bytes(1000))[:-990],
}


def test_an_unsigned_webhook_is_refused_before_its_body() -> None:
    async def main() -> None:
        async with serve_hooks("127.0.0.1", 0, Manager, None, None) as port:
            assert (await send_request(port, UNSIGNED_HEAD))[0] == 403

    asyncio.run(main())


def test_a_webhook_that_never_pauses_for_long_still_times_out(monkeypatch) -> None:
    monkeypatch.setattr(webhooks, "WEBHOOK_LIMITS", replace(webhooks.WEBHOOK_LIMITS, body_seconds=0.2))

    async def main() -> None:
        async with serve_hooks("127.0.0.1", 0, Manager, None, None) as port, connected(port) as client:
            await client.send(SLOW_REQUESTS["wrong signature"])
            response = asyncio.ensure_future(client.response())
            while not response.done():
                await client.send(b"x")
                await asyncio.wait((response,), timeout=0.05)
            assert response.result()[0] == 408

    asyncio.run(main())


@pytest.mark.parametrize("kind", SLOW_REQUESTS)
def test_slow_requests_neither_keep_a_signed_webhook_out_nor_displace_the_largest(kind, monkeypatch) -> None:
    monkeypatch.setattr(webhooks, "WEBHOOK_LIMITS", replace(webhooks.WEBHOOK_LIMITS, connections=8))
    largest = message(body=bytes(webhook_handler.MAX_PAYLOAD_BYTES))

    async def main() -> None:
        async with serve_hooks("127.0.0.1", 0, Manager, None, None) as port, AsyncExitStack() as clients:
            uploader = await clients.enter_async_context(connected(port))
            await uploader.send(largest[:-1000])
            for _ in range(20):
                slow = await clients.enter_async_context(connected(port))
                await slow.send(SLOW_REQUESTS[kind])
                await asyncio.sleep(0.005)
            assert (await send_request(port, message()))[0] == 202
            await uploader.send(largest[-1000:])
            assert (await uploader.response())[0] == 202

    asyncio.run(main())
