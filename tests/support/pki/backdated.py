"""Test helpers that give a node a backdated certificate, signed by the cluster's own CA."""

from __future__ import annotations

import time
from pathlib import Path

from stackd.api.views import rfc3339
from stackd.base.time import DAY, MINUTE, SECOND, Instant
from stackd.daemon.state.ca_copy import CaCopy
from stackd.daemon.state.credentials import Credentials
from stackd.manager.auth.issuer import Issuer
from stackd.security.identity import NodeKey
from stackd.security.keyring import NodeKeys
from stackd.security.keys import Purpose

LIFE_DAYS = 90


class _FixedClock:
    def __init__(self, now: Instant) -> None:
        self._now = now

    def now(self) -> Instant:
        return self._now


def backdate_certificate(data: Path, manager: Path, *, days: int) -> str:
    """Give the stopped node in `data` a certificate issued `days` ago, and return its expiry time.

    `manager` is a manager's data directory. An expired certificate expired only minutes ago, because the root is no older.
    """
    now = Instant(time.time_ns())
    then = Instant(now - days * DAY) if days < LIFE_DAYS else Instant(now - LIFE_DAYS * DAY - 10 * MINUTE)
    return _issue(data, manager, then)


def expire_in(data: Path, manager: Path, *, seconds: float) -> str:
    """Give the stopped node in `data` a certificate that expires in `seconds`, and return its expiry time."""
    return _issue(data, manager, Instant(time.time_ns() - LIFE_DAYS * DAY + int(seconds * SECOND)))


def has_expired(data: Path) -> bool:
    """Return True if the node certificate in the data directory `data` has expired."""
    return Credentials.load(data).presented.expired(Instant(time.time_ns()))


def _issue(data: Path, manager: Path, then: Instant) -> str:
    authority = CaCopy(manager).load()
    assert authority is not None
    sealer = NodeKeys.open(manager / "key").cluster.sealer(Purpose.AUTHORITY)
    shown, key = Credentials.load(data).presented.node, NodeKey.create()
    certificate = Issuer(lambda: authority, sealer, _FixedClock(then)).issue_node(key.request(), shown.node_id, shown.role)
    (data / "tls/node.pem").write_bytes(certificate + key.pem())
    return rfc3339(Credentials.load(data).presented.not_after) or ""
