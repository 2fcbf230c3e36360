"""Edits the DNS records of ACME challenges with the cluster's DNS provider, or else with its hook."""

from __future__ import annotations

from stackd.base.errors import Refused
from stackd.engine.state.values import Acme
from stackd.engine.state.view import View
from stackd.ingress import dns_hook, dns_provider
from stackd.manager.core.interfaces import OpenBlob


async def edit_record(view: View, open_blob: OpenBlob, acme: Acme, *arguments: str) -> None:
    """Add or remove a TXT record, given the arguments of a DNS hook. Raises HookFailed."""
    if acme.dns_provider:
        await dns_provider.run(acme.dns_provider, _credentials(view, open_blob, acme), *arguments)
    else:
        await dns_hook.run(acme.hook, *arguments)


async def check_dns_provider(view: View, open_blob: OpenBlob, acme: Acme) -> None:
    """Raise Refused unless the leader knows the DNS provider and the options in its secret. The provider isn't contacted."""
    try:
        await dns_provider.run(acme.dns_provider, _credentials(view, open_blob, acme))
    except dns_hook.HookFailed as error:
        verb = "update" if acme.dns_secret in view.secrets else "create"
        hint = f"store the provider's options as NAME=VALUE lines with `stackd secret {verb} {acme.dns_secret} FILE`"
        raise Refused("names.dns.bad", error.message, hint=hint) from None


def _credentials(view: View, open_blob: OpenBlob, acme: Acme) -> bytes:
    secret = view.secrets.get(acme.dns_secret)
    blob = view.blobs.get(secret.digest) if secret is not None and not secret.stack else None
    if blob is None:
        cause = f'the secret "{acme.dns_secret}" does not exist, or belongs to a stack'
        raise dns_hook.HookFailed(f"cannot use DNS provider {acme.dns_provider}: {cause}")
    return open_blob(blob.data, blob.digest)
