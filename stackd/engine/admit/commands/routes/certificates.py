"""Admission for ingress: stores TLS certificates and ACME orders."""

from __future__ import annotations

import msgspec

from stackd.engine.admit.inputs import Applied, PutCertificates
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Certificate, CertificateOrder
from stackd.engine.state.routes.clear_routes import still_in_clear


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
    if given.expiries is not None and draft.cluster is not None:
        draft.put(msgspec.structs.replace(draft.cluster, certificate_expiries=given.expiries))
    if given.certificates and (cluster := draft.cluster) is not None and cluster.clear_routes:
        draft.put(msgspec.structs.replace(cluster, clear_routes=still_in_clear(draft, cluster.clear_routes)))
    return Applied(changed=True, version=draft.next_version)
