"""Warnings about stacks that join an environment, and about what previews share with other stacks. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from stackd.api.views import WarningView
from stackd.engine.state.routes.host_certificates import served_certificate
from stackd.engine.state.routes.lookups import routes_of
from stackd.engine.state.view import View
from stackd.security.internal_ca import is_private_name
from stackd.spec.compose.keys import effective_task
from stackd.spec.env.encrypted_advice import encrypted_names, inheritance_message
from stackd.spec.stack import TLS_AUTO, ExternalKind, StackSpec


def takeover_warnings(before: View, stacks: Sequence[StackSpec], environment: str) -> Iterator[WarningView]:
    """Yield a warning for each running stack that is about to be assigned to an environment for the first time. That is how an
    existing stack becomes production, but also what a forgotten `--suffix` looks like.
    """
    for row in filter(None, (before.stacks.get(stack.name) for stack in stacks if environment)):
        if not (row.environment or row.preview):
            yield WarningView(
                message=f"the existing stack {row.name} becomes part of the environment {environment}, with its volumes",
                hint=f"to run a copy beside the existing stack instead, use --suffix -{environment}",
            )


def inheritance_warnings(stacks: Sequence[StackSpec]) -> Iterator[WarningView]:
    """Yield the encrypted values of previews without an environment. With one, the loader has named them."""
    for stack in stacks:
        for path, names in encrypted_names(stack).items():
            hint = "to give it values of its own, run `stackd secret edit .env.preview.enc`, and add --environment preview"
            yield WarningView(message=inheritance_message(f"the preview {stack.name}", path, names), hint=hint)


def preview_warnings(after: View, stacks: Sequence[StackSpec]) -> Iterator[WarningView]:
    """Yield warnings about what previews still have in common with other stacks. `after` is the state with them deployed."""
    has_acme = after.cluster is not None and after.cluster.acme is not None and bool(after.cluster.acme.email)
    for stack in stacks:
        attached = {one.network for service in stack.services for one in effective_task(service).networks}
        for network in sorted({one.name for one in stack.externals if one.kind is ExternalKind.NETWORK} | attached & {"host"}):
            yield WarningView(
                message=f"the preview {stack.name} joins the network {network}, where it can be confused with the real stack",
                hint="remove the network in the preview's overlay file, unless the preview needs services on it",
            )
        routes = (route for row in after.services_of_stack(stack.name) if not row.removing for route in routes_of(after, row))
        for host in sorted({route.host for route in routes if has_acme and route.tls == TLS_AUTO}):
            if not is_private_name(host) and served_certificate(after, host) is None:
                yield WarningView(
                    message=f"a certificate is ordered for {host}; one for each preview can exhaust the CA's rate limit",
                    hint=f"give a lasting stack a route for *.{host.partition('.')[2]}, whose wildcard certificate covers all "
                    "previews; that needs `stackd cluster update --acme-dns PROVIDER`",
                )
