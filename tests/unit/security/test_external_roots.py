"""Tests of user-supplied root CAs: usable roots are accepted unchanged, and others are rejected up front."""

from __future__ import annotations

import pytest
from cryptography import x509

from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.base.time import DAY, SECOND, Instant
from stackd.engine.state.values import Role
from stackd.security.authority import CertificateAuthority, RootCertificate
from stackd.security.identity import NodeIdentity, NodeKey, verify_certificate
from tests.support.pki.external_roots import a_root, key_usage

NOW = Instant(1_800_000_000 * SECOND)
MANAGER = NodeIdentity(NodeId("m" * 25), Role.MANAGER, "cluster1")


@pytest.mark.parametrize(
    "brought",
    [
        pytest.param(a_root(NOW), id="openssl req -x509"),
        pytest.param(a_root(NOW, critical=False), id="basic constraints that are not critical"),
        pytest.param(a_root(NOW, key_usage(key_cert_sign=True), path_length=1), id="with everything"),
    ],
)
def test_external_root_ca_certificates_verify_before_during_and_after_rotation(brought: tuple[bytes, bytes]) -> None:
    authority, request = CertificateAuthority.from_user_root(*brought, NOW), NodeKey.create().request()
    before, after = CertificateAuthority.create(NOW), CertificateAuthority.create(NOW)
    verify_certificate(authority.issue(request, MANAGER, NOW), authority.root.pem, NOW)
    verify_certificate(before.cross_sign(authority).issue(request, MANAGER, NOW), before.root.pem, NOW)
    verify_certificate(authority.cross_sign(after).issue(request, MANAGER, NOW), authority.root.pem, NOW)


@pytest.mark.parametrize(
    ("brought", "reason"),
    [
        (a_root(NOW, path_length=0), "a replacement root.*path length"),
        (a_root(NOW, key_usage(key_cert_sign=False)), "nodes.*does not allow signing"),
        (a_root(NOW, x509.NameConstraints([x509.DNSName("example.org")], None)), "nodes.*name constraints"),
        (a_root(Instant(NOW + 2 * DAY)), "nodes"),
    ],
    ids=["no intermediates", "a key that signs no certificates", "names of one domain", "not valid yet"],
)
def test_external_root_ca_is_rejected_if_nodes_would_reject_its_certificates(brought: tuple[bytes, bytes], reason: str) -> None:
    with pytest.raises(StackdError, match=reason) as caught:
        CertificateAuthority.from_user_root(*brought, NOW)
    assert caught.value.code == "security.root.unfit"


def test_certificate_signed_with_a_node_key_is_untrusted() -> None:
    authority, key, other = CertificateAuthority.create(NOW), NodeKey.create(), NodeKey.create()
    own = authority.issue(key.request(), MANAGER, NOW)
    forger = CertificateAuthority.load(RootCertificate(own), key.pem(), intermediate=own)
    with pytest.raises(StackdError, match="not signed by this cluster"):
        verify_certificate(forger.issue(other.request(), MANAGER, NOW), authority.root.pem, NOW)
