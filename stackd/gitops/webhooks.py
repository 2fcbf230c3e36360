"""Verifies webhook signatures as documented by GitHub, GitLab, Gitea and Forgejo. Does no I/O.

GitHub, Gitea and Forgejo sign the body with the shared secret (HMAC-SHA256). GitLab sends the secret itself. The body is not
parsed: a webhook only triggers a poll of the repository.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Mapping

GITHUB = "x-hub-signature-256"
GITEA = ("x-forgejo-signature", "x-gitea-signature")
GITLAB = "x-gitlab-token"


class WebhookSignature:
    """Verifies the signature of one webhook request, whose body is fed in chunks. Header names must be lower case."""

    def __init__(self, secret: str, headers: Mapping[str, str]) -> None:
        self._secret = secret.encode()
        self._headers = headers
        self._body = hmac.new(self._secret, digestmod=hashlib.sha256)

    def update(self, chunk: bytes) -> None:
        self._body.update(chunk)

    def is_valid(self) -> bool:
        """Return True if the webhook request is authenticated by the shared secret. Only the first GitHub, Gitea or GitLab
        signature header found counts: a second header cannot make up for an invalid one.
        """
        if not self._secret:
            return False
        digest = self._body.hexdigest().encode()
        expected = {GITHUB: b"sha256=" + digest, **dict.fromkeys(GITEA, digest), GITLAB: self._secret}
        for name, value in expected.items():
            if name in self._headers:
                return hmac.compare_digest(self._headers[name].encode(errors="replace"), value)
        return False
