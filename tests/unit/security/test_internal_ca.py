"""Tests of the internal CA for host names: its certificates are valid only for private top-level domains."""

from __future__ import annotations

import time
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.x509.verification import PolicyBuilder, Store, VerificationError

from stackd.base.time import Instant
from stackd.security import internal_ca

NOW = Instant(time.time_ns())


def verify(host: str, asked: str) -> None:
    root, key = internal_ca.new_root("cluster", NOW)
    chain, _ = internal_ca.issue(root, key, host, NOW)
    store = Store([x509.load_pem_x509_certificate(root)])
    verifier = (
        PolicyBuilder().store(store).time(datetime.now(UTC).replace(tzinfo=None)).build_server_verifier(x509.DNSName(asked))
    )
    verifier.verify(x509.load_pem_x509_certificate(chain), [])


@pytest.mark.parametrize(("host", "asked"), [("app.localhost", "app.localhost"), ("*.shop.test", "a.shop.test")])
def test_internal_ca_certificate_for_a_private_domain_passes_web_pki_verification(host: str, asked: str) -> None:
    verify(host, asked)


def test_internal_ca_certificate_for_a_public_domain_fails_verification() -> None:
    with pytest.raises(VerificationError):
        verify("app.example.com", "app.example.com")


def test_only_hosts_under_reserved_tlds_use_the_internal_ca() -> None:
    assert [
        internal_ca.is_private_name(host) for host in ("a.test", "wiki.internal", "localhost", "a.example.com", "latest")
    ] == [True] * 3 + [False] * 2
