"""Helpers that `test_ca.py` shares with other tests."""

from __future__ import annotations

from stackd.base.time import Instant
from stackd.engine.state.model import CertificateAuthority
from stackd.engine.state.values import RootRotation

AUTHORITY = CertificateAuthority(
    cluster="c1", root_pem=b"old", issuer="k1", sealed_key=b"s1", sealed_secrets=b"t1", created_at=Instant(0)
)
ROTATION = RootRotation(root_pem=b"new", sealed_key=b"s2", crossed_pem=b"x", issuer="k2", started_at=Instant(0))
