"""Certificates of host names, as the leader has them made; and names that lead to one service."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.engine.admit.inputs import Applied, PutCertificates
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Certificate, NameOrder, Service
from stackd.engine.state.view import View


def put_certificates(draft: Draft, given: PutCertificates) -> Applied:
    """Have these, each in place of the one before, and forget others."""
    for certificate in given.certificates:
        former = draft.certificates.get(certificate.host)
        word = "renewed" if former is not None else "issued"
        draft.put(certificate)
        if certificate.host and (former is None or former.chain != certificate.chain):
            draft.event(f"certificate.{word}", certificate.host, f"there is a {'new ' * (word == 'renewed')}certificate")
    for order in given.orders:
        draft.put(order)
    for host in given.finished:
        draft.delete(NameOrder, host)
    for host in given.removed:
        draft.delete(Certificate, host)
    return Applied(changed=True, version=draft.next_version)


def check_routes(view: View, written: Iterable[Service]) -> None:
    """Refuse if a service just written asks for a host name and path that lead to another one by its file."""
    wanted = {(route.host, route.path): service for service in written for route in service.submitted.settings.routes}
    if not wanted:
        return
    for holder in view.services.values():
        for route in holder.settings.routes if not holder.removing else ():
            service = wanted.get((route.host, route.path), holder)
            if service.id != holder.id:
                raise Refusal(
                    "deploy.route.conflict",
                    f"{service.name} asks for {route}, which leads to {holder.name} already",
                    "use another name or path, or remove the other service first",
                )
