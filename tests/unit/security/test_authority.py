"""Tests of the cluster CA: certificate issuance, verification, root rotation and renewal times."""

from __future__ import annotations

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.base.time import DAY, HOUR, MINUTE, SECOND, Duration, Instant
from stackd.engine.state.values import Role
from stackd.security.authority import NODE_LIFE_NS, ROOT_LIFE_NS, CertificateAuthority, RootCertificate
from stackd.security.identity import NodeIdentity, NodeKey, read_certificate, renew_at, retry_after, verify_certificate

NOW = Instant(1_800_000_000 * SECOND)
WORKER = NodeIdentity(NodeId("w" * 25), Role.WORKER, "cluster1")
MANAGER = NodeIdentity(NodeId("m" * 25), Role.MANAGER, "cluster1")


@pytest.fixture(scope="module")
def authority() -> CertificateAuthority:
    return CertificateAuthority.create(NOW)


@pytest.fixture(scope="module")
def key() -> NodeKey:
    return NodeKey.create()


def later(duration: int) -> Instant:
    return Instant(NOW + duration)


def test_issued_certificate_has_the_assigned_identity_validity_and_issuer(
    authority: CertificateAuthority, key: NodeKey
) -> None:
    presented = verify_certificate(authority.issue(key.request(), WORKER, NOW), authority.root.pem, NOW)
    assert presented.identity == WORKER
    assert presented.not_after == later(NODE_LIFE_NS)
    assert presented.not_before == later(-HOUR)
    assert presented.issuer_key == authority.root.public_key_id


def test_only_manager_certificates_are_valid_for_the_tls_server_name_of_the_cluster_ca(
    authority: CertificateAuthority, key: NodeKey
) -> None:
    names = {}
    for identity in (WORKER, MANAGER):
        leaf = x509.load_pem_x509_certificate(authority.issue(key.request(), identity, NOW))
        extension = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName)
        names[identity.role] = extension.value.get_values_for_type(x509.DNSName)
    assert names[Role.WORKER] == ["stackd-worker", "w" * 25]
    assert names[Role.MANAGER] == ["stackd-manager", "m" * 25, "stackd-ca"]


def test_issued_certificate_matches_the_requesting_key(authority: CertificateAuthority, key: NodeKey) -> None:
    certificate = authority.issue(key.request(), WORKER, NOW)
    assert key.matches_certificate(certificate)
    assert not NodeKey.create().matches_certificate(certificate)
    assert NodeKey.load(key.pem()).matches_certificate(certificate)


def test_certificate_from_another_ca_is_untrusted(authority: CertificateAuthority, key: NodeKey) -> None:
    other = CertificateAuthority.create(NOW)
    with pytest.raises(StackdError, match="not signed by this cluster") as caught:
        verify_certificate(other.issue(key.request(), WORKER, NOW), authority.root.pem, NOW)
    assert caught.value.code == "security.certificate.untrusted"


def test_verify_certificate_rejects_an_expired_certificate(authority: CertificateAuthority, key: NodeKey) -> None:
    certificate = authority.issue(key.request(), WORKER, NOW, Duration(HOUR))
    verify_certificate(certificate, authority.root.pem, later(HOUR - SECOND))
    with pytest.raises(StackdError) as caught:
        verify_certificate(certificate, authority.root.pem, later(HOUR))
    assert caught.value.code == "security.certificate.expired"


def test_certificate_lifetime_is_at_least_an_hour_and_ends_with_the_root(authority: CertificateAuthority, key: NodeKey) -> None:
    short = read_certificate(authority.issue(key.request(), WORKER, NOW, Duration(MINUTE)))
    assert short.not_after == later(HOUR)
    near_the_end = later(ROOT_LIFE_NS - DAY)
    assert read_certificate(authority.issue(key.request(), WORKER, near_the_end)).not_after == later(ROOT_LIFE_NS)


def test_ca_rejects_a_tampered_malformed_or_rsa_signing_request(authority: CertificateAuthority, key: NodeKey) -> None:
    lines = key.request().decode().splitlines()
    body = lines[2]
    lines[2] = body[:10] + ("A" if body[10] != "A" else "B") + body[11:]
    for bad in (b"", b"garbage", "\n".join(lines).encode(), an_rsa_request()):
        with pytest.raises(StackdError) as caught:
            authority.issue(bad, WORKER, NOW)
        assert caught.value.code == "security.request.bad"


def an_rsa_request() -> bytes:
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "x")])
    request = (
        x509.CertificateSigningRequestBuilder().subject_name(name).sign(rsa.generate_private_key(65537, 2048), hashes.SHA256())
    )
    return request.public_bytes(serialization.Encoding.PEM)


def test_node_certificate_is_rejected_as_a_root_ca(authority: CertificateAuthority, key: NodeKey) -> None:
    with pytest.raises(StackdError) as caught:
        RootCertificate.parse(authority.issue(key.request(), MANAGER, NOW), NOW)
    assert caught.value.code == "security.root.not_a_root"


def test_certificate_from_a_cross_signed_ca_is_trusted_by_the_old_and_new_roots(
    authority: CertificateAuthority, key: NodeKey
) -> None:
    new = authority.cross_sign(CertificateAuthority.create(NOW))
    certificate = new.issue(key.request(), WORKER, NOW)
    by_old = verify_certificate(certificate, authority.root.pem, NOW)
    by_new = verify_certificate(certificate, new.root.pem, NOW)
    assert by_old == by_new
    assert by_new.issuer_key == new.root.public_key_id != authority.root.public_key_id


def test_certificate_from_the_old_root_ca_is_valid_only_while_that_root_is_trusted(
    authority: CertificateAuthority, key: NodeKey
) -> None:
    new = CertificateAuthority.create(NOW)
    certificate = authority.issue(key.request(), WORKER, NOW)
    verify_certificate(certificate, new.root.pem + authority.root.pem, NOW)
    with pytest.raises(StackdError):
        verify_certificate(certificate, new.root.pem, NOW)


def test_certificate_from_a_new_root_is_untrusted_without_cross_signing(authority: CertificateAuthority, key: NodeKey) -> None:
    with pytest.raises(StackdError):
        verify_certificate(CertificateAuthority.create(NOW).issue(key.request(), WORKER, NOW), authority.root.pem, NOW)


def test_loading_a_ca_requires_the_matching_private_key(authority: CertificateAuthority) -> None:
    assert CertificateAuthority.load(authority.root, authority.key_pem()).root == authority.root
    for key, code in (
        (CertificateAuthority.create(NOW).key_pem(), "security.root.key_other"),
        (b"nothing", "security.root.key_damaged"),
    ):
        with pytest.raises(StackdError) as caught:
            CertificateAuthority.load(authority.root, key)
        assert caught.value.code == code


def test_user_supplied_root_must_be_a_single_long_lived_ca_certificate(authority: CertificateAuthority) -> None:
    pem = authority.root.pem
    assert RootCertificate.parse(b"\n" + pem, NOW).digest == authority.root.digest
    cases = (
        (b"", NOW, "security.root.damaged"),
        (pem + pem, NOW, "security.root.damaged"),
        (pem, later(ROOT_LIFE_NS - 364 * DAY), "security.root.expiring"),
        (a_leaf_signed_by_itself(), NOW, "security.root.not_a_root"),
    )
    for text, now, code in cases:
        with pytest.raises(StackdError) as caught:
            RootCertificate.parse(text, now)
        assert caught.value.code == code


def a_leaf_signed_by_itself() -> bytes:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "x")])
    start = x509.load_pem_x509_certificate(CertificateAuthority.create(NOW).root.pem)
    builder = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key()).serial_number(1)
    builder = builder.not_valid_before(start.not_valid_before_utc).not_valid_after(start.not_valid_after_utc)
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def test_join_token_digest_selects_the_matching_root_certificate(authority: CertificateAuthority) -> None:
    other = CertificateAuthority.create(NOW)
    both = other.root.pem + authority.root.pem
    assert RootCertificate.trusted_by_digest(both, authority.root.digest) == authority.root
    for pems, code in ((other.root.pem, "security.root.other"), (b"x", "security.root.damaged")):
        with pytest.raises(StackdError) as caught:
            RootCertificate.trusted_by_digest(pems, authority.root.digest)
        assert caught.value.code == code


def test_ca_and_node_key_reprs_hide_private_keys(authority: CertificateAuthority, key: NodeKey) -> None:
    assert "PRIVATE" not in repr(authority) + repr(key)


def test_read_certificate_rejects_garbage_and_non_node_certificates(authority: CertificateAuthority) -> None:
    for bad in (b"", b"\x00", authority.root.pem):
        with pytest.raises(StackdError) as caught:
            read_certificate(bad)
        assert caught.value.code == "security.certificate.bad"


def test_certificate_renewal_times_are_spread_between_50_and_80_percent_of_the_lifetime(
    authority: CertificateAuthority, key: NodeKey
) -> None:
    presented = read_certificate(authority.issue(key.request(), WORKER, NOW))
    life = presented.not_after - presented.not_before
    moments = [renew_at(presented, seed) for seed in range(200)]
    assert all(presented.not_before + life * 0.5 <= moment <= presented.not_before + life * 0.8 for moment in moments)
    assert max(moments) - min(moments) > life * 0.25
    assert renew_at(presented, 7) == renew_at(presented, 7)


def test_failed_certificate_renewals_back_off_exponentially() -> None:
    waits = [retry_after(attempt) // SECOND for attempt in range(1, 40)]
    assert waits[:4] == [5, 10, 20, 40]
    assert waits[-1] == 3600
    assert waits == sorted(waits)
