"""Edits DNS records with the cluster's DNS provider. Those of ACME challenges can also go to its hook."""

from __future__ import annotations

from collections.abc import Callable

from stackd.base.errors import Refused
from stackd.engine.state.values import Acme
from stackd.engine.state.view import View
from stackd.ingress import dns_hook, dns_provider
from stackd.ingress.address_records import AddressEdit, Listing
from stackd.manager.core.interfaces import OpenBlob

_NO_PROVIDER = "the cluster has no DNS provider"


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


def check_can_keep_addresses(acme: Acme | None) -> None:
    """Raise Refused unless these settings have a DNS provider. A hook only edits TXT records."""
    if acme is None or not acme.dns_provider:
        options = "--acme-dns PROVIDER" if acme is not None and acme.email else "--acme-email ADDRESS --acme-dns PROVIDER"
        hint = f"store the provider's options with `stackd secret create acme-dns FILE`, and add `{options}`"
        raise Refused("names.dns.bad", f"cannot keep DNS records: {_NO_PROVIDER}", hint=hint)


class ProviderZones:
    """Reads and edits A and AAAA records, with the settings of the moment. Its calls raise HookFailed."""

    def __init__(self, view: Callable[[], View], open_blob: OpenBlob) -> None:
        self._view = view
        self._open_blob = open_blob

    @property
    def has_provider(self) -> bool:
        return self._settings() is not None

    async def read(self, name: str) -> Listing:
        return await self._call(name, None, dns_provider.address_deadline())

    async def edit(self, name: str, edit: AddressEdit, deadline: float) -> Listing:
        return await self._call(name, edit, deadline)

    def _settings(self) -> Acme | None:
        cluster = self._view().cluster
        return cluster.acme if cluster is not None and cluster.acme is not None and cluster.acme.dns_provider else None

    async def _call(self, name: str, edit: AddressEdit | None, deadline: float) -> Listing:
        acme = self._settings()
        if acme is None:
            raise dns_hook.HookFailed(_NO_PROVIDER)
        credentials = _credentials(self._view(), self._open_blob, acme)
        return await dns_provider.run_on_addresses(acme.dns_provider, credentials, name, edit, deadline)


def _credentials(view: View, open_blob: OpenBlob, acme: Acme) -> bytes:
    secret = view.secrets.get(acme.dns_secret)
    blob = view.blobs.get(secret.digest) if secret is not None and not secret.stack else None
    if blob is None:
        cause = f'the secret "{acme.dns_secret}" does not exist, or belongs to a stack'
        raise dns_hook.HookFailed(f"cannot use DNS provider {acme.dns_provider}: {cause}")
    return open_blob(blob.data, blob.digest)
