"""The RPC handler that returns the root CA certificate for private ingress host names, and validation of the cluster's ACME
settings.
"""

from __future__ import annotations

import base64
import re
import ssl
from collections.abc import Callable
from urllib.parse import urlsplit

import msgspec

from stackd.api.control import ingress
from stackd.api.control.cluster_settings import ClusterRequest, IngressRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.base.errors import NotFound, Refused
from stackd.base.records import pairs
from stackd.engine.admit.inputs import IngressChanges
from stackd.engine.state.values import Acme
from stackd.engine.state.view import View
from stackd.ingress.acme import LETS_ENCRYPT, new_key
from stackd.ingress.acme_challenges import CHALLENGES, DNS_01
from stackd.ingress.dns_hook import hook_problem
from stackd.manager.core.interfaces import SecretSealer
from stackd.manager.ingress.certificates import ROOT
from stackd.manager.ingress.key_labels import ACCOUNT, EXTERNAL_ACCOUNT
from stackd.util.http import tls_context

DEFAULT_DNS_SECRET = "acme-dns"


def ingress_changes(request: IngressRequest | None) -> IngressChanges | None:
    """Convert the ingress options of a `cluster update` request to the fields of the command that changes the cluster's
    settings.
    """
    if request is None:
        return None
    middlewares = None if request.middlewares is None else pairs(request.middlewares)
    fields = msgspec.structs.asdict(request)
    fields["middlewares"] = middlewares
    return IngressChanges(**fields)


def updated_acme_settings(request: ClusterRequest, known: Acme | None, sealer: SecretSealer) -> Acme | None:
    """Apply the ACME options of a `cluster update` request to the current settings (`known`). Return None if the request has
    none. Raises Refused.

    The ACME account key is kept as long as the ACME server stays the same.
    """
    if {request.acme_email, request.acme_challenge, request.acme_hook, request.acme_dns} == {None}:
        return None
    if request.acme_email == "":
        return Acme(email="")
    found = _with_external_account(_updated_account(request, known, sealer), request, sealer)
    challenge = found.challenge if request.acme_challenge is None else request.acme_challenge
    program = found.hook if request.acme_hook is None else request.acme_hook
    provider = found.dns_provider if request.acme_dns is None else request.acme_dns
    secret = (request.acme_dns_secret or found.dns_secret or DEFAULT_DNS_SECRET) if provider else ""
    if provider and program:
        hint = "add `--acme-hook off` or `--acme-dns off`"
        raise Refused("names.dns.bad", "cannot use both a DNS provider and a DNS hook", hint=hint)
    if challenge not in ("", *CHALLENGES):
        raise Refused(
            "names.authority.bad", f'unknown ACME challenge type "{challenge}"', hint=f"use one of: {', '.join(CHALLENGES)}"
        )
    if request.acme_hook and (reason := hook_problem(program)):
        raise Refused(
            "names.hook.bad", f"cannot run {program} on the leader: {reason}", hint="install the program on every manager"
        )
    if challenge == DNS_01 and not (program or provider):
        raise Refused(
            "names.hook.bad",
            "the dns-01 challenge needs a DNS provider, or a hook program that updates DNS",
            hint="add `--acme-dns PROVIDER` or `--acme-hook PROGRAM`",
        )
    return msgspec.structs.replace(found, challenge=challenge, hook=program, dns_provider=provider, dns_secret=secret)


def _updated_account(request: ClusterRequest, known: Acme | None, sealer: SecretSealer) -> Acme:
    if request.acme_email is None:
        if known is None:
            raise Refused(
                "names.authority.bad", "ACME is not configured yet", hint="also set an email address with `--acme-email`"
            )
        return known
    directory = request.acme_directory or LETS_ENCRYPT
    if not (_is_https_url(directory) or (known is not None and known.directory == directory)):
        raise Refused(
            "names.authority.bad", f"{directory} is not an https URL", hint="use the directory URL of the ACME server"
        )
    if "@" not in request.acme_email:
        raise Refused("names.authority.bad", f'invalid email address "{request.acme_email}"', hint="ops@example.com")
    if request.acme_roots and (known is None or known.roots != request.acme_roots):
        _check_roots(request.acme_roots)
    if known is not None and known.directory == directory:
        return msgspec.structs.replace(known, email=request.acme_email, roots=request.acme_roots or known.roots)
    key = sealer.seal_blob(new_key(), ACCOUNT)
    found = known or Acme(email="")
    return msgspec.structs.replace(
        found,
        email=request.acme_email,
        directory=directory,
        sealed_key=key,
        roots=request.acme_roots,
        eab_key_id="",
        sealed_eab_key=b"",
    )


def _is_https_url(text: str) -> bool:
    try:
        parts = urlsplit(text)
        return text.startswith("https://") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False


def _check_roots(pem: bytes) -> None:
    """Raise Refused unless the ACME client can load these root certificates."""
    try:
        tls_context(pem.decode("ascii"))
    except ssl.SSLError, ValueError:
        hint = "pass `--acme-roots` a file that contains only certificates in PEM format"
        raise Refused("names.authority.bad", "cannot read the root certificates of the ACME server", hint=hint) from None


def _with_external_account(acme: Acme, request: ClusterRequest, sealer: SecretSealer) -> Acme:
    """Add the request's external account binding (EAB) credentials, if any, to the ACME settings. A CA binds only new accounts,
    so a different key ID also replaces the ACME account key.
    """
    key_id, text = request.acme_eab_kid, request.acme_eab_key.rstrip("=")
    if not key_id and not text:
        return acme
    if not re.fullmatch(r"[!-~]{1,256}", key_id) or not re.fullmatch(r"[\w+/-]{16,1024}", text, re.ASCII) or len(text) % 4 == 1:
        hint = "copy the key ID and the base64url-encoded HMAC key from your account at the CA"
        raise Refused("names.authority.bad", "invalid credentials for ACME external account binding", hint=hint)
    return msgspec.structs.replace(
        acme,
        sealed_key=acme.sealed_key if key_id == acme.eab_key_id else sealer.seal_blob(new_key(), ACCOUNT),
        eab_key_id=key_id,
        sealed_eab_key=sealer.seal_blob(base64.urlsafe_b64decode(f"{text}=="), EXTERNAL_ACCOUNT),
    )


class IngressHandlers:
    def __init__(self, view: Callable[[], View]) -> None:
        self._view = view

    @handles(ingress.INGRESS_ROOT_CA)
    async def names_root(self, request: Empty, caller: Caller) -> ingress.IngressRootCa:
        """Return the root certificate of the CA with which the cluster signs TLS certificates for private host names. Raises
        NotFound("names.root.missing") until it has signed one.
        """
        view = self._view()
        root = view.certificates.get(ROOT)
        if root is None or view.cluster is None:
            hint = "add an entry (ingress) node and deploy a service with `x-stackd: {route: app.localhost:8000}`"
            raise NotFound("names.root.missing", "the cluster has not issued a certificate for any host name yet", hint=hint)
        return ingress.IngressRootCa(pem=root.chain, cluster=view.cluster.id)
