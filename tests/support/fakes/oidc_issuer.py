"""An OIDC issuer on the loopback interface, which rotates its keys on request and hands out tokens as GitHub Actions does."""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any
from urllib.parse import parse_qs, urlsplit

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, rsa

JOB = {"repository": "acme/shop", "repository_id": "4711", "ref": "refs/heads/main", "sha": "0a1b2c3", "run_id": "99"}
_REQUEST_SECRET = "request-secret"


class OidcIssuer:
    """The issuer's keys and documents. `job` has the claims of the tokens that it hands out, and `overrides` replaces the
    document at a path.
    """

    def __init__(self, url: str) -> None:
        self.url = url
        self.job: dict[str, Any] = dict(JOB)
        self.overrides: dict[str, object] = {}
        self.key_fetches = 0
        self._keys: list[tuple[str, str, Any]] = []
        self._rotations = 0
        self.rotate()

    def rotate(self, algorithm: str = "ES256", *, keep_old: bool = False) -> None:
        """Sign with a new key from now on, and withdraw the earlier ones unless `keep_old` is set."""
        key = ec.generate_private_key(ec.SECP256R1()) if algorithm == "ES256" else rsa.generate_private_key(65537, 2048)
        self._rotations += 1
        self._keys = [*(self._keys if keep_old else ()), (f"key-{self._rotations}", algorithm, key)]

    def token(self, audience: str, **claims: Any) -> str:
        """Return a token of the job that is valid for an hour. A claim that is None is left out."""
        now = int(time.time())
        payload = {"iss": self.url, "aud": audience, "iat": now, "nbf": now, "exp": now + 3600, **self.job, **claims}
        kid, algorithm, key = self._keys[-1]
        return jwt.encode({name: one for name, one in payload.items() if one is not None}, key, algorithm, {"kid": kid})

    @property
    def actions_variables(self) -> dict[str, str]:
        """Return the variables with which a job of GitHub Actions or Forgejo Actions requests its token."""
        return {
            "ACTIONS_ID_TOKEN_REQUEST_URL": f"{self.url}/token?api-version=2.0",
            "ACTIONS_ID_TOKEN_REQUEST_TOKEN": _REQUEST_SECRET,
        }

    def document(self, target: str, authorization: str) -> object:
        """Return the JSON document for a request, or None."""
        parts = urlsplit(target)
        match parts.path:
            case path if path in self.overrides:
                return self.overrides[path]
            case "/.well-known/openid-configuration":
                return {"issuer": self.url, "jwks_uri": f"{self.url}/keys"}
            case "/keys":
                self.key_fetches += 1
                return {"keys": [_public_jwk(*one) for one in self._keys]}
            case "/token" if authorization == f"Bearer {_REQUEST_SECRET}":
                return {"value": self.token(parse_qs(parts.query)["audience"][0])}
        return None


def _public_jwk(kid: str, algorithm: str, key: Any) -> dict[str, Any]:
    return {**jwt.get_algorithm_by_name(algorithm).to_jwk(key.public_key(), as_dict=True), "kid": kid, "use": "sig"}


@contextmanager
def oidc_issuer() -> Iterator[OidcIssuer]:
    """Serve an issuer for the duration of the block."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            document = issuer.document(self.path, self.headers.get("Authorization", ""))
            self.send_response(404 if document is None else 200)
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

        def log_message(self, format: str, *args: Any) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        issuer = OidcIssuer(f"http://127.0.0.1:{server.server_port}")
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield issuer
        finally:
            server.shutdown()
            thread.join()
