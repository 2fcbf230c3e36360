"""Handlers that set up the webhook of a source, and poll the source when an entry node has received one."""

from __future__ import annotations

import secrets
from collections.abc import Callable

from stackd.api.control.sources import REPORT_PUSH, SET_WEBHOOK, PushResult, ReportPushRequest, SetWebhookRequest, WebhookView
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.api.views import SourceView
from stackd.base.errors import NotFound, Refused
from stackd.base.ids import NodeId
from stackd.base.refs import follows_tags
from stackd.engine.admit.inputs import SetWebhook
from stackd.engine.state.model import Source
from stackd.engine.state.routes.host_certificates import served_certificate
from stackd.engine.state.routes.lookups import dashboard_host, ingress_ports
from stackd.engine.state.routes.webhooks import https_hosts, webhook_url
from stackd.engine.state.values import Webhook
from stackd.engine.state.view import View
from stackd.manager.control.handlers import SourceControl
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.core.source_secrets import has_own_hook_secret, hook_secret, webhook_label
from stackd.manager.core.writer import Writer
from stackd.manager.ingress.certificates import wanted_hosts
from stackd.manager.sources.handlers.commit_results import find_source
from stackd.security.internal_ca import is_private_name

SECRET_BYTES = 32


class WebhookHandlers:
    """RPC handlers for webhooks. `views` returns the sources as the API shows them."""

    def __init__(
        self, writer: Writer, sealer: BlobSealer, sources: SourceControl, views: Callable[[], tuple[SourceView, ...]]
    ) -> None:
        self._writer = writer
        self._sealer = sealer
        self._sources = sources
        self._views = views

    @handles(SET_WEBHOOK)
    async def set_webhook(self, request: SetWebhookRequest, caller: Caller) -> WebhookView:
        source = find_source(self._writer.view, request.source)
        if request.remove:
            await self._writer.execute(SetWebhook(source=source.name, principal=caller.principal))
            return WebhookView(source=source.name)
        host = request.host.lower() or _choose_host(self._writer.view, source)
        webhook = Webhook(host=host, sealed_secret=self._sealed_secret(source, rotate=request.rotate))
        await self._writer.execute(SetWebhook(source=source.name, principal=caller.principal, webhook=webhook))
        view = self._writer.view
        source = find_source(view, source.name)
        secret = "" if has_own_hook_secret(source) else hook_secret(source, self._sealer.open_blob)
        return WebhookView(
            source=source.name,
            url=webhook_url(view, source),
            secret=secret,
            warnings=_warnings(view, host),
            follows_tags=follows_tags(source.ref),
        )

    @handles(REPORT_PUSH)
    async def report_push(self, request: ReportPushRequest, caller: Caller) -> PushResult:
        view = self._writer.view
        if ingress_ports(view.nodes.get(NodeId(caller.principal.name))) is None:
            raise Refused("api.access.denied", "only an entry node may report a webhook")
        source = view.sources.get(request.source)
        if source is None or source.webhook is None:
            raise Refused("api.access.denied", f'source "{request.source}" has no webhook')
        await self._sources.sync_now(source.name, approve_prune=False, adopt=False, insist=False)
        for polled in self._views():
            if polled.name == source.name:
                return PushResult.of(polled)
        raise NotFound("source.not_found", f'source "{source.name}" was removed by another request')

    def _sealed_secret(self, source: Source, *, rotate: bool) -> bytes:
        if rotate and has_own_hook_secret(source):
            message = f"cannot rotate the webhook secret of {source.name}: it is part of the source's credentials"
            hint = f"run `stackd source update {source.name} --hook-secret-file FILE`"
            raise Refused("source.credentials.bad", message, hint=hint)
        if source.webhook is not None and not rotate:
            return source.webhook.sealed_secret
        return self._sealer.seal_blob(secrets.token_hex(SECRET_BYTES).encode(), webhook_label(source.name))


def _choose_host(view: View, source: Source) -> str:
    """Keep a name that still works. Otherwise prefer a public one, and then one of the source's own stacks."""
    if source.webhook is not None and source.webhook.host in https_hosts(view):
        return source.webhook.host

    def rank(host: str) -> tuple[bool, bool, int, str]:
        return is_private_name(host), host == dashboard_host(view), len(host), host

    return min(https_hosts(view, source.name), key=rank, default="")


def _warnings(view: View, host: str) -> tuple[str, ...]:
    if host not in wanted_hosts(view):
        return ()
    if is_private_name(host):
        return (f"{host} is a local name: the forge must resolve it, and trust the root of `stackd trust`",)
    if served_certificate(view, host) is None:
        return (f"{host} has no certificate yet, and the webhook needs one; `stackd status` shows its state",)
    return ()
