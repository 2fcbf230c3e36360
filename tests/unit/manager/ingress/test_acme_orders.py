"""ACME orders when the server fails or rejects a request, and the settings for external account binding."""

from __future__ import annotations

import asyncio
import json
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace

import pytest

from stackd.api.control.cluster_settings import ClusterRequest
from stackd.base.errors import Refused
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import PutCertificates, UpdateCluster
from stackd.engine.state.model import CertificateOrder
from stackd.manager.ingress.acme_orders import AcmeOrders
from stackd.manager.ingress.handlers import updated_acme_settings
from stackd.security.keys import RootKey
from tests.support.builders.engine import TEST_USER, ToyCluster
from tests.support.pki.certificates import Authority

HOST, MAC_KEY = "app.example.com", "c2VjcmV0LWtleS1vZi10aGUtY3VzdG9tZXI"


@contextmanager
def failing_server(authority: Authority, status: int, kind: str) -> Iterator[str]:
    """Run an HTTPS server that answers every request with one ACME problem document, and yield its URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(status)
            self.send_header("Retry-After", "45")
            self.end_headers()
            self.wfile.write(json.dumps({"type": f"urn:ietf:params:acme:error:{kind}"}).encode())

        def log_message(self, *_):
            pass

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.issue("server"))
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"https://localhost:{server.server_port}"
        server.shutdown()


@pytest.mark.parametrize(
    ("status", "kind", "is_kept", "seconds"),
    [(500, "serverInternal", True, 45), (503, "rateLimited", True, 45), (400, "badNonce", True, 45), (403, "caa", False, 60)],
)
def test_only_a_rejection_by_the_acme_server_discards_the_order_and_counts_as_an_attempt(
    tmp_path: Path, status, kind, is_kept, seconds
) -> None:
    authority, key, cluster = Authority(tmp_path), RootKey.generate(), ToyCluster(1, checked=False)

    async def submit(given):
        return cluster.submit(given)

    with failing_server(authority, status, kind) as url:
        request = ClusterRequest(acme_email="a@example.com", acme_directory=url, acme_roots=authority.certificate.read_bytes())
        cluster.submit(UpdateCluster(acme=updated_acme_settings(request, None, key), principal=TEST_USER))
        cluster.submit(PutCertificates(orders=(CertificateOrder(host=HOST, url=f"{url}/order", sealed_key=b"key"),)))
        orders = AcmeOrders(lambda: cluster.view, submit, key, SimpleNamespace(now=lambda: 0), lambda: 0, lambda: 0)
        asyncio.run(orders.advance_order(HOST))
    order = cluster.view.name_orders[HOST]
    assert (bool(order.url), bool(order.sealed_key), order.attempts) == (is_kept, is_kept, 0 if is_kept else 1)
    assert order.next_try == seconds * SECOND


def settings(known, sealer, directory="https://ca.example", key_id="", mac_key=""):
    request = ClusterRequest(acme_email="a@example.com", acme_directory=directory, acme_eab_kid=key_id, acme_eab_key=mac_key)
    return updated_acme_settings(request, known, sealer)


def test_acme_external_account_is_kept_until_the_directory_url_or_the_key_id_changes() -> None:
    sealer = RootKey.generate()
    bound = settings(None, sealer, key_id="one", mac_key=MAC_KEY)
    assert settings(bound, sealer) == bound
    assert settings(bound, sealer, key_id="one", mac_key=MAC_KEY).sealed_key == bound.sealed_key
    assert settings(bound, sealer, key_id="two", mac_key=MAC_KEY).sealed_key != bound.sealed_key
    assert settings(bound, sealer, "https://other.example").sealed_eab_key == b""


@pytest.mark.parametrize(
    ("key_id", "mac_key"), [("one", ""), ("", MAC_KEY), ("one", "not base64, but long"), ("one", "a" * 17)]
)
def test_invalid_acme_external_account_is_refused(key_id: str, mac_key: str) -> None:
    with pytest.raises(Refused, match="external account binding"):
        settings(None, RootKey.generate(), key_id=key_id, mac_key=mac_key)
