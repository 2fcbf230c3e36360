"""Verification of OpenID Connect (OIDC) ID tokens, which CI systems issue to their jobs. The only module that imports PyJWT.

A token is checked against the keys that the caller supplies. Its header only selects among them: keys and URLs in it are
ignored, and so are algorithms without a public key.
"""

from __future__ import annotations

import json
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import jwt

from stackd.base.truncation import truncate_middle
from stackd.engine.state.values.user_limits import OidcBinding

ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")

CLOCK_SKEW_SECONDS = 60
"""Time by which an OIDC token issuer's clock may be ahead of this node's. It does not extend a token's expiry."""

_SHOWN_LENGTH = 80

_JOB_CLAIMS = {
    "repository": ("repository", "project_path", "sub"),
    "ref": ("ref",),
    "commit": ("sha",),
    "run": ("run_id", "pipeline_id"),
}
"""The names of the OIDC claims that identify a CI job: those of GitHub and Forgejo, with GitLab's as alternatives."""

_CLAIM_OF_ERROR = {
    jwt.ExpiredSignatureError: "exp",
    jwt.ImmatureSignatureError: "nbf",
    jwt.InvalidAudienceError: "aud",
    jwt.InvalidIssuerError: "iss",
}

Claims = Mapping[str, Any]
JsonWebKey = Mapping[str, Any]


class InvalidToken(Exception):
    """Raised for an OIDC token that is not accepted for a login. The message may be shown to its sender, and `detail` only to
    the cluster's users.

    `claims` are the token's claims if its signature is valid, and None otherwise.
    """

    def __init__(self, message: str, detail: str = "", claims: Claims | None = None) -> None:
        super().__init__(message)
        self.detail = detail
        self.claims = claims


def check_issuer(token: str, issuer: str) -> None:
    """Raise InvalidToken unless an OIDC token's `iss` claim is `issuer`.

    The signature is not verified, so this doesn't authenticate the token.
    """
    claimed = _unverified_claims(token).get("iss")
    if claimed != issuer:
        raise InvalidToken(f'its claim "iss" is {_shown(claimed)}', f"expected {_shown(issuer)}")


def verify_token(token: str, keys: Sequence[JsonWebKey], binding: OidcBinding, audience: str) -> Claims:
    """Verify an OIDC token and return its claims.

    It must be signed by one of `keys`, be issued for `audience`, be valid now, and have all the claims that `binding` requires.
    Raises InvalidToken.
    """
    claims = _unverified_claims(token)
    expected = {"iss": binding.issuer, "aud": audience}
    for key in _candidate_keys(token, keys):
        try:
            jwt.decode(
                token,
                key,
                algorithms=ALGORITHMS,
                audience=audience,
                issuer=binding.issuer,
                leeway=CLOCK_SKEW_SECONDS,
                options={"require": ["exp", "iss", "aud"], "verify_iat": False},
            )
        except jwt.MissingRequiredClaimError as error:
            raise _mismatch(claims, error.claim, expected.get(error.claim)) from error
        except tuple(_CLAIM_OF_ERROR) as error:
            name = _CLAIM_OF_ERROR[type(error)]
            raise _mismatch(claims, name, expected.get(name)) from error
        except jwt.PyJWTError, ValueError, TypeError, OverflowError:
            continue
        if int(claims["exp"]) <= time.time():
            raise _mismatch(claims, "exp", None)
        for name, value in binding.claims:
            if value not in _values_of(claims.get(name)):
                raise _mismatch(claims, name, value)
        return claims
    raise InvalidToken("no current key of the issuer has signed it")


def describe_job(claims: Claims) -> str:
    """Describe the repository, commit and run that a token was issued for."""
    found = ((label, next((claims[name] for name in names if name in claims), None)) for label, names in _JOB_CLAIMS.items())
    return ", ".join(f"{label} {_shown(value)}" for label, value in found if value is not None) or "an unnamed job"


def _unverified_claims(token: str) -> Claims:
    try:
        jwt.get_unverified_header(token)  # older versions of PyJWT validate the header only here
        claims: Claims = jwt.decode(token, options={"verify_signature": False})
    except (jwt.PyJWTError, ValueError, RecursionError) as error:
        raise InvalidToken("it is not a JSON Web Token") from error
    return claims


def _candidate_keys(token: str, keys: Sequence[JsonWebKey]) -> list[jwt.PyJWK]:
    """Return the signing keys that fit the key ID and the algorithm in a token's header."""
    header = jwt.get_unverified_header(token)
    algorithm, found = header.get("alg"), []
    for key in keys if algorithm in ALGORITHMS else ():
        is_named = header.get("kid") in (None, key.get("kid"))
        if is_named and key.get("use", "sig") == "sig" and key.get("alg", algorithm) == algorithm:
            with suppress(jwt.PyJWTError, ValueError, TypeError, KeyError):  # a key of another type
                found.append(jwt.PyJWK(dict(key), algorithm))
    return found


def _values_of(claim: object) -> list[str]:
    """Return the strings that a token claim's value counts as equal to.

    Issuers differ in whether they quote numbers and booleans.
    """
    items = claim if isinstance(claim, list) else [claim]
    return [item if isinstance(item, str) else json.dumps(item) for item in items if isinstance(item, str | int)]


def _mismatch(claims: Claims, name: str, expected: str | None) -> InvalidToken:
    if name not in claims:
        message = f'it has no claim "{name}"'
    elif name in ("exp", "nbf"):
        message = f'it {"has expired" if name == "exp" else "is not valid yet"} (claim "{name}")'
    else:
        message = f'its claim "{name}" is {_shown(claims[name])}'
    return InvalidToken(message, "" if expected is None else f"expected {_shown(expected)}", claims)


def _shown(value: object) -> str:
    return truncate_middle(json.dumps(value), _SHOWN_LENGTH)
