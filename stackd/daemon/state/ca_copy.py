"""A manager's on-disk copy of the cluster CA, for recovery after all certificates have expired.

A manager with an expired certificate can't reach its peers, and so can't learn the committed state. But it has the cluster key,
which seals the root CA's key, so it can use this copy to sign its own certificate (semantics 20). The record is stored as in
the cluster state, with its secrets sealed.
"""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from stackd.base.errors import StackdError
from stackd.base.records import decoder, encode
from stackd.base.time import Clock
from stackd.daemon.state.credentials import DIRECTORY, Credentials, write_private
from stackd.engine.state.model import CertificateAuthority
from stackd.engine.state.store import Changes
from stackd.manager.auth.issuer import Issuer, roots_of, with_extended_roots
from stackd.manager.core.writer import Writer
from stackd.raft.sealing import Sealer
from stackd.security.identity import NodeKey

log = logging.getLogger(__name__)

_NAME = "authority"
_decode = decoder(CertificateAuthority).decode


class CaCopy:
    """A copy of the cluster's CA that a manager keeps outside the Raft log, so that it can sign itself a new certificate if all
    have expired.
    """

    def __init__(self, data_dir: Path) -> None:
        self._path = data_dir / DIRECTORY / _NAME

    def follow(self, writer: Writer) -> None:
        """Save the cluster's CA record to this manager's disk, now and whenever it changes."""
        if (authority := writer.view.authority) is not None:
            self.save(authority)
        writer.listen(self._on_changes)

    def _on_changes(self, changes: Changes) -> None:
        for row in changes.puts:
            if isinstance(row, CertificateAuthority):
                self.save(row)

    def save(self, authority: CertificateAuthority) -> None:
        """Replace the on-disk copy of the cluster CA. If the write fails, log the error and keep the old copy."""
        try:
            write_private(self._path, encode(authority))
        except OSError as error:
            log.error("failed to save the copy of the cluster CA: reason=%s", error)

    def load(self) -> CertificateAuthority | None:
        """Return the saved CA record, or None if it is missing or unreadable."""
        try:
            authority: CertificateAuthority = _decode(self._path.read_bytes())
        except OSError, msgspec.DecodeError:
            return None
        return authority


def renew_with_ca_copy(credentials: Credentials, authority: CertificateAuthority, sealer: Sealer, clock: Clock) -> None:
    """Sign a new certificate for this manager with its local copy of the cluster CA, keeping its role. `sealer` decrypts the
    CA's private key. Raises signing errors, and StackdError("daemon.credentials.not_written").
    """
    key, node = NodeKey.create(), credentials.presented.node
    authority = with_extended_roots(authority, credentials.material().roots, clock.now())
    certificate = Issuer(lambda: authority, sealer, clock).issue_node(key.request(), node.node_id, node.role)
    credentials.trust(roots_of(authority))
    credentials.renew(certificate, key, clock.now())
    log.warning("renewed the expired certificate using the local copy of the CA: node=%s", node.node_id)


def renew_if_expired(credentials: Credentials, copy: CaCopy, sealer: Sealer, clock: Clock) -> None:
    """Sign a new certificate with the local copy of the cluster CA if this manager's has expired or isn't valid yet, before it
    connects to its peers. A failure is only logged, because another manager may still renew it.
    """
    authority = copy.load()
    if authority is None or credentials.presented.is_valid(clock.now()):
        return
    try:
        renew_with_ca_copy(credentials, authority, sealer, clock)
    except StackdError as error:
        log.error(
            "failed to replace the certificate, which is invalid by this host's clock: code=%s reason=%s",
            error.code,
            error.message,
        )
