"""The node's certificate, on disk and in memory, shared by all TLS code in the daemon.

    DATA_DIR/tls/node.pem     the certificate, its intermediates and the key, in one file so that they always match
    DATA_DIR/tls/roots.pem    the CA roots that this node trusts

Both files are replaced atomically and durably. Each renewal creates a new key, which is written only together with its
certificate, so a crash always leaves a working pair.
"""

from __future__ import annotations

import ssl
from pathlib import Path

from stackd.api.transport.mtls import TlsMaterial
from stackd.base.errors import StackdError
from stackd.base.time import Instant
from stackd.security.authority import prefer_extended
from stackd.security.identity import CertificateInfo, NodeKey, read_certificate, verify_certificate
from stackd.security.keyfile import REPLACE_NODE_HINT
from stackd.security.tls import client_context
from stackd.util.files import write_atomic

DIRECTORY = "tls"
_NODE = "node.pem"
_ROOTS = "roots.pem"
_KEY_BEGINS = b"-----BEGIN PRIVATE KEY-----"


class Credentials:
    """The node's current TLS certificate, private key and trusted CA roots. Servers and clients read them for each new
    connection, so a renewal needs no restart.
    """

    def __init__(self, directory: Path, material: TlsMaterial) -> None:
        self._directory = directory
        self._material = material
        self._presented = read_certificate(material.certificate)

    @classmethod
    def exist(cls, data_dir: Path) -> bool:
        return (data_dir / DIRECTORY / _NODE).exists()

    @classmethod
    def create(cls, data_dir: Path, certificate: bytes, key: NodeKey, roots: bytes, now: Instant) -> Credentials:
        """Store the node's first certificate. Raises StackdError with a code from `verify_certificate`,
        security.certificate.other_key or daemon.credentials.not_written.
        """
        directory = data_dir / DIRECTORY
        _check(certificate, key, roots, now)
        material = TlsMaterial(certificate, key.pem(), roots)
        try:
            directory.mkdir(mode=0o700, exist_ok=True)
            write_private(directory / _ROOTS, roots)
            write_private(directory / _NODE, certificate + material.key)
        except OSError as exc:
            raise _not_written(directory, exc) from exc
        return cls(directory, material)

    @classmethod
    def load(cls, data_dir: Path) -> Credentials:
        """Load the stored credentials. An expired certificate isn't an error, because it can still be renewed. Raises
        StackdError with daemon.credentials.damaged.
        """
        directory = data_dir / DIRECTORY
        try:
            pair = (directory / _NODE).read_bytes()
            roots = (directory / _ROOTS).read_bytes()
        except OSError as exc:
            raise _damaged(Path(exc.filename or directory), exc.strerror or str(exc)) from exc
        try:
            client_context(roots)
        except (ssl.SSLError, ValueError) as exc:
            hint = f"copy {DIRECTORY}/{_ROOTS} from another node of the cluster, or {REPLACE_NODE_HINT}"
            raise _damaged(directory / _ROOTS, "it contains no valid certificate", hint) from exc
        start = pair.find(_KEY_BEGINS)
        if start < 0:
            raise _damaged(directory / _NODE, "it contains no private key")
        certificate, key = pair[:start], pair[start:]
        try:
            loaded = cls(directory, TlsMaterial(certificate, key, roots))
            is_pair = NodeKey.load(key).matches_certificate(certificate)
        except StackdError as error:
            raise _damaged(directory / _NODE, error.message) from error
        if not is_pair:
            raise _damaged(directory / _NODE, "the key does not match the certificate")
        return loaded

    def material(self) -> TlsMaterial:
        return self._material

    @property
    def presented(self) -> CertificateInfo:
        """Return the parsed content of the node's certificate."""
        return self._presented

    def renew(self, certificate: bytes, key: NodeKey, now: Instant) -> None:
        """Replace the certificate with another for the same node and cluster; the role may differ. Raises the errors of
        `create`, or StackdError("security.certificate.other_node"), and then keeps the current certificate.
        """
        presented = _check(certificate, key, self._material.roots, now)
        ours, its = self._presented.node, presented.node
        if (ours.node_id, ours.cluster) != (its.node_id, its.cluster):
            raise StackdError("security.certificate.other_node", f"the new certificate is for node {its.node_id}")
        material = TlsMaterial(certificate, key.pem(), self._material.roots)
        try:
            write_private(self._directory / _NODE, certificate + material.key)
        except OSError as exc:
            raise _not_written(self._directory, exc) from exc
        self._material, self._presented = material, presented

    def trust(self, roots: bytes) -> bool:
        """Replace the trusted CA roots, and return True if they changed. Open connections are unaffected. Raises
        StackdError("daemon.credentials.not_written").
        """
        roots = prefer_extended(roots, self._material.roots)  # after a recovery, the leader briefly sends the expired root
        if roots == self._material.roots:
            return False
        try:
            write_private(self._directory / _ROOTS, roots)
        except OSError as exc:
            raise _not_written(self._directory, exc) from exc
        self._material = TlsMaterial(self._material.certificate, self._material.key, roots)
        return True


def _check(certificate: bytes, key: NodeKey, roots: bytes, now: Instant) -> CertificateInfo:
    presented = verify_certificate(certificate, roots, now)
    if not key.matches_certificate(certificate):
        raise StackdError(
            "security.certificate.other_key", "the issued certificate does not match the key in the signing request"
        )
    return presented


def write_private(path: Path, content: bytes) -> None:
    """Atomically and durably replace a file that only its owner may read. Raises OSError."""
    write_atomic(path, content, mode=0o600, durable=True)


def _damaged(path: Path, why: str, hint: str = REPLACE_NODE_HINT) -> StackdError:
    return StackdError("daemon.credentials.damaged", f"cannot use {path}: {why}", hint=hint)


def _not_written(directory: Path, error: OSError) -> StackdError:
    return StackdError("daemon.credentials.not_written", f"cannot write to {directory}: {error.strerror or error}")
