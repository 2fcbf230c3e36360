"""Password hashes for basic authentication, and the service that verifies expensive hashes such as bcrypt for HAProxy.

HAProxy checks salted digests itself. The hashes that `htpasswd` writes are slow on purpose and would block its event loop, so
it asks the daemon once for each login and remembers the answer.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import socketserver
import threading
from contextlib import suppress
from pathlib import Path
from urllib.parse import unquote_to_bytes

import bcrypt

from stackd.spec.routing.logins import is_password_hash

SOCKET = "passwords.sock"

_BCRYPT_BYTES = 72
_MAX_LINE_BYTES = 8_192
_CRYPT_ALPHABET = "./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_MD5_CRYPT_ORDER = (11, 4, 10, 5, 3, 9, 15, 2, 8, 14, 1, 7, 13, 0, 6, 12)


def hash_for_proxy(password: str, salt: str) -> str:
    """Return the form in which a basic authentication password is sent to ingress nodes: an htpasswd hash unchanged, or a
    salted digest of a plaintext password.
    """
    if is_password_hash(password):
        return password
    salt = hashlib.sha256(salt.encode()).hexdigest()[:16]
    return f"{{SALTED}}{salt}:{hashlib.sha256(f'{salt}{password}'.encode()).hexdigest().upper()}"


def matches_hash(password: bytes, hashed: str) -> bool:
    """Return True if `password` matches an htpasswd hash: bcrypt, apr1, MD5-crypt or SHA-1."""
    if not is_password_hash(hashed):
        return False
    if hashed.startswith("$2"):
        try:
            return bcrypt.checkpw(password[:_BCRYPT_BYTES], hashed.encode())
        except ValueError:
            return False
    if hashed.startswith("{SHA}"):
        return hmac.compare_digest(hashed[5:].encode(), base64.b64encode(hashlib.sha1(password).digest()))
    _, scheme, salt, digest = hashed.split("$")
    return hmac.compare_digest(digest, _md5_crypt(password, f"${scheme}$".encode(), salt.encode()))


def _md5_crypt(password: bytes, magic: bytes, salt: bytes) -> str:
    """Return the digest part of an MD5-crypt hash. Python's `crypt` never had the apr1 variant, and was removed in 3.13."""
    alternate = hashlib.md5(password + salt + password).digest()
    data = password + magic + salt + (alternate * (len(password) // 16 + 1))[: len(password)]
    data += b"".join(b"\0" if len(password) >> bit & 1 else password[:1] for bit in range(len(password).bit_length()))
    digest = hashlib.md5(data).digest()
    for turn in range(1000):
        first, last = (password, digest) if turn % 2 else (digest, password)
        digest = hashlib.md5(first + (salt if turn % 3 else b"") + (password if turn % 7 else b"") + last).digest()
    number = int.from_bytes(bytes(digest[index] for index in _MD5_CRYPT_ORDER), "big")
    return "".join(_CRYPT_ALPHABET[number >> 6 * place & 63] for place in range(22))


class _Handler(socketserver.StreamRequestHandler):
    """Handles one password check from HAProxy: reads the line `HASH PERCENT-ENCODED-PASSWORD`, and answers yes or no."""

    timeout = 2

    def handle(self) -> None:
        with suppress(OSError):
            hashed, _, password = self.rfile.readline(_MAX_LINE_BYTES).decode(errors="replace").strip().partition(" ")
            self.wfile.write(b"yes\n" if matches_hash(unquote_to_bytes(password), hashed) else b"no\n")


class _Server(socketserver.UnixStreamServer):
    request_queue_size = 128


class PasswordVerifier:
    """Verifies passwords for HAProxy on a socket in `folder`, one at a time, so that a brute-force attack occupies at most one
    core.
    """

    def __init__(self, folder: Path) -> None:
        path = folder / SOCKET
        path.unlink(missing_ok=True)
        self._server = _Server(str(path), _Handler)
        path.chmod(0o666)  # for HAProxy's user; only root can enter the directory above
        threading.Thread(target=self._server.serve_forever, name="passwords", daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
