"""ACME client (RFC 8555).

The client persists nothing: the caller stores the account, order and key, so another manager can resume an order at any step.
All calls block. Only the given directory and the URLs that it returns are contacted. The library acme would add three
dependencies, and save about 90 lines.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import http.client
import json
import urllib.error
import urllib.request
from datetime import datetime
from functools import partial
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

from stackd import __version__
from stackd.base.time import SECOND, Instant
from stackd.ingress.acme import BAD_NONCE, RATE_LIMITED, AcmeError, Challenge, ExternalAccount, Order
from stackd.util.http import follow_redirects, opener, retry_after_seconds, tls_context

TIMEOUT_SECONDS = 20.0
MAX_RESPONSE_BYTES = 1024 * 1024

_NO_ACCOUNT = "accountDoesNotExist"
_NEEDS_BINDING = "externalAccountRequired"
_RENEWAL_INFO = "renewalInfo"

_NONCE_ATTEMPTS = 10
"""Maximum attempts of one request whose nonce is rejected. Servers do that routinely (RFC 8555, 6.5)."""


def ari_certificate_id(chain: bytes) -> str:
    """Return the ID under which a chain's leaf certificate is known to ACME Renewal Information (ARI; RFC 9773, 4.1), or "" if
    the certificate has no authority key identifier.
    """
    found = x509.load_pem_x509_certificates(chain)[0]
    try:
        signer = found.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    except x509.ExtensionNotFound:
        signer = None
    serial = found.serial_number
    return f"{_base64url(signer)}.{_base64url(serial.to_bytes(serial.bit_length() // 8 + 1))}" if signer else ""


class AcmeClient:
    """Client for one ACME account. `account` is the account URL, or "" before `register`. `roots` (PEM) are trusted in addition
    to the system CAs.
    """

    def __init__(self, directory: str, key_pem: bytes, account: str = "", roots: bytes = b"") -> None:
        self._directory_url = directory
        self._key = _load(key_pem)
        self._account = account
        self._opener = opener(tls=tls_context(roots.decode()), use_proxy=True)
        self._directory: dict[str, Any] = {}
        self._nonce = ""

    def register(self, email: str, external: ExternalAccount | None = None) -> str:
        """Create the ACME account, or find the key's existing account, and return its URL. Accepts the terms of service."""
        url = self._endpoint("newAccount")
        payload: dict[str, Any] = {"termsOfServiceAgreed": True, **({"contact": [f"mailto:{email}"]} if email else {})}
        if external is not None:
            if self._find_account(url):  # some CAs accept a binding only once
                return self._account
            payload["externalAccountBinding"] = self._binding(url, external)
        self._account = str(self._post(url, payload)[1]["Location"])
        return self._account

    def _find_account(self, url: str) -> bool:
        """Look up the existing ACME account of this client's key. Return False if there is none."""
        try:
            self._account = self._post(url, {"onlyReturnExisting": True})[1]["Location"]
        except AcmeError as error:
            if error.kind not in (_NO_ACCOUNT, _NEEDS_BINDING):
                raise
            return False
        return True

    def _binding(self, url: str, external: ExternalAccount) -> dict[str, str]:
        """Return the ACME external account binding: a JWS of this client's account key, signed with the MAC key that the CA
        issued.
        """
        head = _base64url(json.dumps({"alg": "HS256", "kid": external.key_id, "url": url}).encode())
        body = _base64url(json.dumps(self._jwk()).encode())
        signature = hmac.digest(external.mac_key, f"{head}.{body}".encode(), "sha256")
        return {"protected": head, "payload": body, "signature": _base64url(signature)}

    def order(self, host: str, previous_chain: bytes = b"") -> Order:
        """Ask the ACME server for a new certificate for a host name, and return the order. `previous_chain` is the certificate
        being renewed, if any; naming it exempts the order from many rate limits.
        """
        payload: dict[str, Any] = {"identifiers": [{"type": "dns", "value": host}]}
        replaces = (
            {"replaces": name}
            if previous_chain and self._supports(_RENEWAL_INFO) and (name := ari_certificate_id(previous_chain))
            else {}
        )
        try:
            body, headers = self._post(self._endpoint("newOrder"), payload | replaces)
        except AcmeError as error:
            if not replaces or not error.is_rejection or error.kind == RATE_LIMITED:
                raise
            body, headers = self._post(self._endpoint("newOrder"), payload)  # old certificate unknown or already replaced
        return _order(headers["Location"], body)

    def fetch_renewal_window(self, chain: bytes) -> tuple[Instant, Instant] | None:
        """Return the ACME server's suggested renewal window for a certificate, or None if it offers none (RFC 9773)."""
        if not self._supports(_RENEWAL_INFO) or not (name := ari_certificate_id(chain)):
            return None
        window = json.loads(self._send(f"{self._endpoint(_RENEWAL_INFO)}/{name}")[0])["suggestedWindow"]
        begin, end = (Instant(int(datetime.fromisoformat(window[word]).timestamp()) * SECOND) for word in ("start", "end"))
        return begin, max(begin, end)

    def fetch_order(self, url: str) -> Order:
        """Fetch the current state of an ACME order."""
        return _order(url, self._post(url, None)[0])

    def challenge(self, order: Order, kind: str) -> Challenge:
        """Return the order's challenge of type `kind`. Raises AcmeError if the server doesn't offer that type."""
        authorization, _ = self._post(order.authorization, None)
        for one in authorization["challenges"]:
            if one["type"] == kind:
                error = one.get("error", {})
                status = "valid" if authorization["status"] == "valid" else one["status"]
                answer = f"{one['token']}.{_base64url(self._thumbprint())}"
                return Challenge(one["url"], status, one["token"], answer, _format_problem(error) if error else "")
        offered = ", ".join(one["type"] for one in authorization["challenges"])
        raise AcmeError(f"the ACME server does not offer {kind} for this name, only {offered}", "unsupported")

    def request_validation(self, challenge: Challenge) -> None:
        """Tell the ACME server that a challenge is ready for validation."""
        self._post(challenge.url, {})

    def finalize(self, order: Order, host: str, key_pem: bytes) -> None:
        """Finalize an ACME order by submitting a certificate signing request for `host`, signed with the private key
        `key_pem`.
        """
        request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
        request = request.add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
        signed = request.sign(_load(key_pem), hashes.SHA256()).public_bytes(serialization.Encoding.DER)
        self._post(order.finalize, {"csr": _base64url(signed)})

    def download_certificate(self, order: Order) -> bytes:
        """Download the order's certificate chain in PEM form."""
        return self._send_signed(order.certificate, None)[0]

    # Requests

    def _endpoint(self, name: str) -> str:
        return str(self._fetch_directory()[name])

    def _supports(self, name: str) -> bool:
        return name in self._fetch_directory()

    def _fetch_directory(self) -> dict[str, Any]:
        if not self._directory:
            self._directory = json.loads(self._send(self._directory_url)[0])
        return self._directory

    def _post(self, url: str, payload: dict[str, Any] | None) -> tuple[dict[str, Any], Any]:
        """Send a signed request to the ACME server and return the response's JSON and headers. A None payload sends a
        POST-as-GET (RFC 8555, 6.3).
        """
        body, headers = self._send_signed(url, payload)
        return json.loads(body or b"{}"), headers

    def _send_signed(self, url: str, payload: dict[str, Any] | None) -> tuple[bytes, Any]:
        """Sign and send a request, and repeat it with a new nonce if the server rejects the nonce."""
        for _ in range(_NONCE_ATTEMPTS - 1):
            try:
                return self._send(url, self._sign(url, payload))
            except AcmeError as error:
                if error.kind != BAD_NONCE:
                    raise
        return self._send(url, self._sign(url, payload))

    def _sign(self, url: str, payload: dict[str, Any] | None) -> bytes:
        if not self._nonce:
            self._send(self._endpoint("newNonce"), method="HEAD")
        nonce, self._nonce = self._nonce, ""
        identity = {"kid": self._account} if self._account else {"jwk": self._jwk()}
        head = _base64url(json.dumps({"alg": "ES256", "nonce": nonce, "url": url, **identity}).encode())
        body = "" if payload is None else _base64url(json.dumps(payload).encode())
        r, s = decode_dss_signature(self._key.sign(f"{head}.{body}".encode(), ec.ECDSA(hashes.SHA256())))
        signature = _base64url(r.to_bytes(32) + s.to_bytes(32))
        return json.dumps({"protected": head, "payload": body, "signature": signature}).encode()

    def _send(self, url: str, data: bytes | None = None, method: str | None = None) -> tuple[bytes, Any]:
        if not url.startswith("https://"):
            raise AcmeError(f"{url} is not an https URL")
        headers = {"User-Agent": f"stackd/{__version__}", "Content-Type": "application/jose+json"}
        request = urllib.request.Request(url, data, headers, method=method)
        try:
            with follow_redirects(partial(self._opener.open, timeout=TIMEOUT_SECONDS), request) as answer:
                self._nonce = answer.headers.get("Replay-Nonce", self._nonce)
                return answer.read(MAX_RESPONSE_BYTES), answer.headers
        except urllib.error.HTTPError as error:
            self._nonce = error.headers.get("Replay-Nonce", "")
            raise _convert_http_error(error) from error
        except (OSError, ValueError, http.client.HTTPException) as error:
            reason = getattr(error, "reason", error)
            raise AcmeError(f"the ACME server can't be reached: {reason}") from error

    def _jwk(self) -> dict[str, str]:
        numbers = self._key.public_key().public_numbers()
        return {"crv": "P-256", "kty": "EC", "x": _base64url(numbers.x.to_bytes(32)), "y": _base64url(numbers.y.to_bytes(32))}

    def _thumbprint(self) -> bytes:
        """Return the JWK thumbprint of the account key (RFC 7638)."""
        return hashlib.sha256(json.dumps(self._jwk(), separators=(",", ":"), sort_keys=True).encode()).digest()


def _load(pem: bytes) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(pem, None)
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise TypeError("not an elliptic-curve key")
    return key


def _order(url: str, body: dict[str, Any]) -> Order:
    return Order(url, body["status"], body["authorizations"][0], body["finalize"], body.get("certificate", ""))


def _convert_http_error(error: urllib.error.HTTPError) -> AcmeError:
    try:
        problem = json.loads(error.read(MAX_RESPONSE_BYTES))
    except OSError, ValueError:
        problem = None
    if not isinstance(problem, dict):
        problem = {}
    kind = str(problem.get("type", "")).rpartition(":")[2]
    is_server_error = error.code >= http.client.INTERNAL_SERVER_ERROR
    message = _format_problem(problem, is_server_error) if problem else f"the ACME server returned HTTP {error.code}"
    if kind == _NEEDS_BINDING:
        message += "; pass the CA's credentials to `stackd cluster update` as --acme-eab-kid and --acme-eab-key-file"
    return AcmeError(message, kind, retry_after_seconds(error.headers.get("Retry-After", "")), is_server_error=is_server_error)


def _format_problem(problem: dict[str, Any], is_server_error: bool = False) -> str:
    """Format a problem document (RFC 7807) as one line."""
    kind = str(problem.get("type", "")).rpartition(":")[2]
    what = "the ACME server failed" if is_server_error else "the ACME server rejected the request"
    if kind == RATE_LIMITED:
        what = "the ACME server's rate limit was reached"
    return f'{what}: "{str(problem.get("detail", "")).rstrip(".")[:300]}"{f" ({kind})" if kind else ""}'


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
