"""Tests of the webhook listener: authentication, coalescing of polls, and TLS."""

from __future__ import annotations

import asyncio
import gc
import hashlib
import hmac
import json
import weakref
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from stackd.api.control.service import SYNC, SyncRequest
from stackd.base.errors import Refused, StackdError
from stackd.daemon.listeners import webhooks
from stackd.daemon.listeners.webhooks import serve_hooks
from stackd.daemon.roles import webhook_handler
from stackd.daemon.roles.manager import ManagerRole
from stackd.util.http import tls_context
from tests.support.clients.raw_http import connected
from tests.support.fakes.control_service import a_source, a_status
from tests.support.pki.certificates import Authority

SECRET = "a-secret-of-the-forge"


class Manager(ManagerRole):
    """A stub manager that records sync requests, and responds once `may_answer` is set."""

    def __init__(self) -> None:
        self.manager: Any = SimpleNamespace(hook_secret=lambda name: SECRET if name == "main" else "")
        self.calls: Any = self
        self.asked: list[SyncRequest] = []
        self.error: StackdError | None = None
        self.may_answer = asyncio.Event()
        self.may_answer.set()

    async def call(self, method: object, request: SyncRequest, _caller: object) -> Any:
        assert method is SYNC
        self.asked.append(request)
        await self.may_answer.wait()
        if self.error is not None:
            raise self.error
        return a_status(sources=(a_source(standing="rolling"),))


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
            assert manager.asked == [SyncRequest(source="main", only_news=True)] * 2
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
