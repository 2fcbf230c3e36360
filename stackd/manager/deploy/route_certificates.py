"""Keeps a route on the cluster's secret that it uses, although its stack has a secret with the same key. No I/O."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceSettings, ServiceSpec


def keep_cluster_certificates(view: View, present: Service, service: ServiceSpec, settings: ServiceSettings) -> ServiceSettings:
    """Return `settings` with the written `tls` values by which the `present` service gets a certificate of the cluster."""
    in_use = {route.tls for route in present.submitted.settings.routes}
    written = {name: key for key, name in service.certificate_names if key in in_use and _is_cluster_secret(view, key)}
    if not written:
        return settings
    return replace(settings, routes=tuple(replace(route, tls=written.get(route.tls, route.tls)) for route in settings.routes))


def _is_cluster_secret(view: View, name: str) -> bool:
    secret = view.secrets.get(name)
    return secret is not None and not secret.stack and not secret.removing
