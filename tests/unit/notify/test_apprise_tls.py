"""Apprise's trust in a private CA, which would fail Python's strict certificate checks."""

from __future__ import annotations

import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.notify.message import Notification
from stackd.notify.targets import deliver
from tests.support.pki.certificates import Authority

pytestmark = pytest.mark.slow


def completes_handshake(listener: socket.socket, certificate: tuple[Path, Path]) -> bool:
    """Accept one TLS connection and close it. Return True if the client accepted the certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate)
    try:
        context.wrap_socket(listener.accept()[0], server_side=True).close()
    except ssl.SSLError:
        return False
    return True


@pytest.mark.parametrize("is_trusted", [True, False])
@pytest.mark.parametrize("url", ["jsons://127.0.0.1:{}/", "mailtos://127.0.0.1:{}?mode=ssl&from=ops@example.com"])
def test_apprise_accepts_a_private_ca_only_if_the_system_trusts_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, url: str, is_trusted: bool
) -> None:
    pytest.importorskip("apprise")
    ca, other = Authority(tmp_path), Authority(tmp_path, "other")
    monkeypatch.setenv("SSL_CERT_FILE", str((ca if is_trusted else other).certificate))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(60)
        accepted = pool.submit(completes_handshake, listener, ca.issue("server"))
        with pytest.raises(StackdError, match="did not accept"):
            deliver(
                url.format(listener.getsockname()[1]), "main", [Notification(event="problem", subject="web", what="failed")]
            )
        assert accepted.result() is is_trusted
    assert ssl.create_default_context.__module__ == "ssl", "the caller's TLS defaults are unchanged"
