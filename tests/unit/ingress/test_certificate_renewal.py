"""Certificates are renewed in the window that the ACME server suggests, or otherwise when a third of their lifetime is left."""

from __future__ import annotations

import json
import ssl
import threading
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from stackd.base.time import DAY, SECOND, Instant
from stackd.ingress.acme import AcmeError, new_key
from stackd.ingress.acme_client import AcmeClient, ari_certificate_id
from stackd.manager.ingress.acme_orders import renewal_time
from stackd.security import internal_ca

BEGIN = datetime(2026, 1, 1, tzinfo=UTC)


def a_certificate(serial: int, signer: str) -> bytes:
    key, empty_name = ec.generate_private_key(ec.SECP256R1()), x509.Name([])
    builder = x509.CertificateBuilder(empty_name, empty_name, key.public_key(), serial, BEGIN, BEGIN + timedelta(days=90))
    found = builder.add_extension(x509.AuthorityKeyIdentifier(bytes.fromhex(signer), None, None), critical=False)
    return found.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


CHAIN = a_certificate(0x87654321, "69885B6B87464041E1B37B847BA0AE2CDE01C8D4")
NAME = "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE"
"""The certificate identifier from the example in RFC 9773, section 4.1."""


class FakeAcmeHandler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        window = {"start": "2026-01-30T00:00:00Z", "end": "2026-02-01T00:00:00Z"}
        url = f"https://localhost:{self.server.server_address[1]}/renewal"
        answers = {"/dir": {"renewalInfo": url}, "/plain": {}, f"/renewal/{NAME}": {"suggestedWindow": window}}
        self.send_response(200 if self.path in answers else 404)
        self.end_headers()
        self.wfile.write(json.dumps(answers.get(self.path)).encode())

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, bytes]]:
    """Run a fake ACME server, and yield its URL and its root certificate."""
    now = Instant(int(datetime.now(UTC).timestamp()) * SECOND)
    root, key = internal_ca.new_root("c", now)
    file = Path(tmp_path_factory.mktemp("authority"), "pair.pem")
    file.write_bytes(b"".join(internal_ca.issue(root, key, "localhost", now)))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)
    with ThreadingHTTPServer(("127.0.0.1", 0), FakeAcmeHandler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"https://localhost:{server.server_address[1]}", root
        server.shutdown()


def test_acme_client_requests_the_renewal_window_by_certificate_identifier(authority: tuple[str, bytes]) -> None:
    url, root = authority
    assert ari_certificate_id(CHAIN) == NAME
    begin, end = AcmeClient(f"{url}/dir", new_key(), roots=root).fetch_renewal_window(CHAIN) or (0, 0)
    assert [datetime.fromtimestamp(one / SECOND, UTC).day for one in (begin, end)] == [30, 1]
    assert AcmeClient(f"{url}/plain", new_key(), roots=root).fetch_renewal_window(CHAIN) is None
    with pytest.raises(AcmeError, match="404"):
        AcmeClient(f"{url}/dir", new_key(), roots=root).fetch_renewal_window(a_certificate(5, "69"))


@pytest.mark.parametrize(("days", "after"), [(90, 60), (45, 30), (6, 3)])
def test_renewal_time_without_a_suggested_window_depends_on_the_certificate_lifetime(days: int, after: int) -> None:
    begin = Instant(1_000 * DAY)
    assert renewal_time(begin, Instant(begin + days * DAY)) == begin + after * DAY
