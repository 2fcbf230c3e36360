"""Admission for ingress: stores TLS certificates and ACME orders, and rejects conflicting routes."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.engine.admit.inputs import Applied, PutCertificates
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Certificate, CertificateOrder, Service
from stackd.engine.state.view import View


def put_certificates(draft: Draft, given: PutCertificates) -> Applied:
    """Store or replace the given TLS certificates and ACME orders, and delete the finished orders and removed certificates."""
    for certificate in given.certificates:
        former = draft.certificates.get(certificate.host)
        word = "renewed" if former is not None else "issued"
        draft.put(certificate)
        if certificate.host and (former is None or former.chain != certificate.chain):
            draft.event(f"certificate.{word}", certificate.host, f"certificate {word}")
    for order in given.orders:
        draft.put(order)
    for host in given.finished:
        draft.delete(CertificateOrder, host)
    for host in given.removed:
        draft.delete(Certificate, host)
    return Applied(changed=True, version=draft.next_version)


def check_routes(view: View, written: Iterable[Service]) -> None:
    """Raise Refusal if one of the `written` services requests a host name and path that is configured for another service."""
    wanted = {(route.host, route.path): service for service in written for route in service.submitted.settings.routes}
    if not wanted:
        return
    for holder in view.services.values():
        for route in holder.settings.routes if not holder.removing else ():
            service = wanted.get((route.host, route.path), holder)
            if service.id != holder.id:
                raise Refusal(
                    "deploy.route.conflict",
                    f"{service.name} requests the route {route}, which is already used by {holder.name}",
                    "use another host name or path, or remove the other service first",
                )
