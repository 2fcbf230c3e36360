"""Tests that the node's certificate is replaced atomically, and only by a valid one."""

from __future__ import annotations

from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.base.time import HOUR, SECOND, Duration, Instant
from stackd.daemon.state.credentials import Credentials
from stackd.engine.state.values import Role
from stackd.security.authority import CertificateAuthority
from stackd.security.identity import NodeIdentity, NodeKey

NOW = Instant(1_800_000_000 * SECOND)
WORKER = NodeIdentity(NodeId("n1"), Role.WORKER, "cluster1")
MANAGER = NodeIdentity(NodeId("n1"), Role.MANAGER, "cluster1")


@pytest.fixture(scope="module")
def authority() -> CertificateAuthority:
    return CertificateAuthority.create(NOW)


@pytest.fixture
def credentials(tmp_path: Path, authority: CertificateAuthority) -> Credentials:
    key = NodeKey.create()
    return Credentials.create(tmp_path, authority.issue(key.request(), WORKER, NOW), key, authority.root.pem, NOW)


def refused(change: object) -> str:
    assert callable(change)
    with pytest.raises(StackdError) as caught:
        change()
    return caught.value.code


def test_credentials_round_trip_through_the_data_directory(tmp_path: Path, credentials: Credentials) -> None:
    assert Credentials.exist(tmp_path)
    again = Credentials.load(tmp_path)
    assert again.material() == credentials.material()
    assert again.presented.identity == WORKER


def test_node_key_is_readable_only_by_its_owner(tmp_path: Path, credentials: Credentials) -> None:
    assert (tmp_path / "tls").stat().st_mode & 0o777 == 0o700
    assert (tmp_path / "tls/node.pem").stat().st_mode & 0o777 == 0o600
    assert "PRIVATE" not in repr(credentials.material())


def test_renewed_certificate_applies_immediately_and_after_a_restart(
    tmp_path: Path, credentials: Credentials, authority: CertificateAuthority
) -> None:
    key = NodeKey.create()
    credentials.renew(authority.issue(key.request(), MANAGER, NOW), key, NOW)
    assert credentials.presented.identity == MANAGER
    assert Credentials.load(tmp_path).material() == credentials.material()


def test_invalid_renewed_certificate_is_rejected_without_changes(
    tmp_path: Path, credentials: Credentials, authority: CertificateAuthority
) -> None:
    before = credentials.material()
    key, other = NodeKey.create(), NodeKey.create()
    stranger = NodeIdentity(NodeId("n2"), Role.WORKER, "cluster1")
    foreign = NodeIdentity(NodeId("n1"), Role.WORKER, "cluster2")
    good = authority.issue(key.request(), WORKER, NOW)
    untrusted = CertificateAuthority.create(NOW).issue(key.request(), WORKER, NOW)
    expired = authority.issue(key.request(), WORKER, Instant(NOW - 2 * HOUR), Duration(HOUR))
    assert refused(lambda: credentials.renew(good, other, NOW)) == "security.certificate.other_key"
    assert refused(lambda: credentials.renew(untrusted, key, NOW)) == "security.certificate.untrusted"
    assert refused(lambda: credentials.renew(expired, key, NOW)) == "security.certificate.expired"
    for identity in (stranger, foreign):
        certificate = authority.issue(key.request(), identity, NOW)
        assert refused(lambda pem=certificate: credentials.renew(pem, key, NOW)) == "security.certificate.other_node"
    assert credentials.material() == before == Credentials.load(tmp_path).material()


def test_updated_ca_roots_survive_a_restart(tmp_path: Path, credentials: Credentials, authority: CertificateAuthority) -> None:
    new = authority.cross_sign(CertificateAuthority.create(NOW))
    assert credentials.trust(authority.root.pem + new.root.pem)
    assert not credentials.trust(authority.root.pem + new.root.pem)
    key = NodeKey.create()
    credentials.renew(new.issue(key.request(), WORKER, NOW), key, NOW)
    assert credentials.trust(new.root.pem)
    assert Credentials.load(tmp_path).material() == credentials.material()


def test_crash_during_renewal_keeps_the_previous_certificate_and_key(tmp_path: Path, credentials: Credentials) -> None:
    (tmp_path / "tls/node.pem.new").write_bytes(b"half of a certif")
    assert Credentials.load(tmp_path).presented.identity == WORKER


def test_loading_corrupt_or_missing_node_credentials_raises_a_credentials_damaged_error(
    tmp_path: Path, credentials: Credentials
) -> None:
    file = tmp_path / "tls/node.pem"
    whole = file.read_bytes()
    for content in (b"", whole[: len(whole) // 2], credentials.material().certificate + NodeKey.create().pem()):
        file.write_bytes(content)
        assert refused(lambda: Credentials.load(tmp_path)) == "daemon.credentials.damaged"
    file.unlink()
    assert not Credentials.exist(tmp_path)
    assert refused(lambda: Credentials.load(tmp_path)) == "daemon.credentials.damaged"


def test_failed_write_of_ca_roots_raises_and_keeps_the_old_roots(tmp_path: Path, credentials: Credentials) -> None:
    (tmp_path / "tls/roots.pem.new").mkdir()
    before = credentials.material()
    assert refused(lambda: credentials.trust(CertificateAuthority.create(NOW).root.pem)) == "daemon.credentials.not_written"
    assert credentials.material() == before


@pytest.mark.parametrize("name", ["roots.pem", "node.pem"])
@pytest.mark.parametrize("garbage", [b"!" * 20, b"\xff" * 20])
def test_damaged_credentials_file_is_named(tmp_path, credentials, name, garbage):
    file = tmp_path / "tls" / name
    whole = file.read_bytes()
    file.write_bytes(whole[:30] + garbage + whole[50:])
    with pytest.raises(StackdError, match=f"cannot use {file}"):
        Credentials.load(tmp_path)
