"""Encrypts and decrypts the credentials and the webhook secret of a source."""

from __future__ import annotations

from typing import Protocol
from urllib.parse import urlsplit

from stackd.base.ids import BlobDigest
from stackd.base.records import decoder, encode
from stackd.engine.state.model import Source
from stackd.engine.state.values import SealedCredentials
from stackd.gitops.git.credentials import HOOK, NO_CREDENTIALS, Credentials
from stackd.manager.core.interfaces import OpenBlob, SecretSealer
from stackd.notify.commit_status import Forge, repository_api

_read_credentials = decoder(Credentials)


class Opener(Protocol):
    """Interface to the cluster key for decrypting repository credentials."""

    def open_blob(self, sealed: bytes, digest: BlobDigest) -> bytes: ...


def seal_credentials(credentials: Credentials, source: str, sealer: SecretSealer) -> SealedCredentials | None:
    if not credentials.parts:
        return None
    return SealedCredentials(sealed=sealer.seal_blob(encode(credentials), _sealing_label(source)), parts=credentials.parts)


def unseal_credentials(source: Source, keys: Opener) -> Credentials:
    """Decrypt a git source's stored credentials. Raises StackdError("security.seal.broken")."""
    return _open_credentials(source, keys.open_blob)


def _open_credentials(source: Source, open_blob: OpenBlob) -> Credentials:
    if source.credentials is None:
        return NO_CREDENTIALS
    owner = source.name if source.preview_of is None else source.preview_of.parent
    opened: Credentials = _read_credentials.decode(open_blob(source.credentials.sealed, _sealing_label(owner)))
    return opened


def _sealing_label(source: str) -> BlobDigest:
    """Return the label that the encryption of a git source's credentials is bound to, so that they cannot be decrypted for
    another source or as a secret.
    """
    return BlobDigest(f"credentials of source {source}")


def has_own_hook_secret(source: Source) -> bool:
    return source.credentials is not None and HOOK in source.credentials.parts


def hook_secret(source: Source, open_blob: OpenBlob) -> str:
    """Return the webhook secret in a source's credentials, or else the generated one, or "". Raises StackdError."""
    if has_own_hook_secret(source):
        return _open_credentials(source, open_blob).hook
    if source.webhook is None:
        return ""
    return open_blob(source.webhook.sealed_secret, webhook_label(source.name)).decode()


def webhook_label(source: str) -> BlobDigest:
    return BlobDigest(f"webhook of source {source}")


def preview_token_label(source: Source) -> BlobDigest:
    """Return the label under which the previews' token is sealed. It names the server, so that no other ever gets it."""
    server = urlsplit(repository_api(Forge.GITEA, source.location, "").url)
    return BlobDigest(f"token of source {source.name} for {server.scheme}://{server.netloc}")
