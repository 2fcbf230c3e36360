"""Verifies webhook signatures as documented by GitHub, GitLab, Gitea and Forgejo. Does no I/O.

GitHub, Gitea and Forgejo sign the body with the shared secret (HMAC-SHA256). GitLab sends a "secret token" as it is, and uses a
"signing token" as the Standard Webhooks specification describes. The body is not parsed and replays are not detected: a webhook
only triggers a poll of the repository.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
from collections.abc import Mapping

GITHUB = "x-hub-signature-256"
GITEA = ("x-forgejo-signature", "x-gitea-signature")
GITLAB = "x-gitlab-token"
STANDARD = "webhook-signature"

_SIGNING_TOKEN_PREFIX = "whsec_"


class WebhookSignature:
    """Verifies the signature of one webhook request, whose body is fed in chunks. Header names must be lower case."""

    def __init__(self, secret: str, headers: Mapping[str, str]) -> None:
        self._secret = secret.encode()
        self._headers = headers
        self._signing_key = _signing_key(secret) if STANDARD in headers else b""
        prefix = f"{headers.get('webhook-id', '')}.{headers.get('webhook-timestamp', '')}." if self._signing_key else ""
        self._body = hmac.new(self._signing_key or self._secret, prefix.encode(errors="replace"), hashlib.sha256)

    def update(self, chunk: bytes) -> None:
        self._body.update(chunk)

    def is_valid(self) -> bool:
        """Return True if the webhook request is authenticated by the shared secret. Only the first GitHub, Gitea or GitLab
        signature header found counts: a second header cannot make up for an invalid one.
        """
        if not self._secret:
            return False
        if self._signing_key:
            signature = b"v1," + base64.b64encode(self._body.digest())
            return any(hmac.compare_digest(one, signature) for one in self._headers[STANDARD].encode(errors="replace").split())
        digest = self._body.hexdigest().encode()
        expected = {GITHUB: b"sha256=" + digest, **dict.fromkeys(GITEA, digest), GITLAB: self._secret}
        for name, value in expected.items():
            if name in self._headers:
                return hmac.compare_digest(self._headers[name].encode(errors="replace"), value)
        return False


def _signing_key(secret: str) -> bytes:
    """Return the key in a Standard Webhooks signing token, or b"" if the secret is not such a token."""
    if not secret.startswith(_SIGNING_TOKEN_PREFIX):
        return b""
    try:
        return base64.b64decode(secret.removeprefix(_SIGNING_TOKEN_PREFIX), validate=True)
    except ValueError:
        return b""
