"""Problems of certificates: roots and those of host names and nodes that are about to expire, and orders that fail."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from stackd.api.views import ACT, KNOW, ProblemView, rfc3339
from stackd.base.formatting import describe_expiry
from stackd.base.time import DAY, HOUR, Instant
from stackd.engine.state.model import Certificate, CertificateOrder
from stackd.engine.state.routes.host_certificates import is_near_expiry, served_certificate
from stackd.engine.state.routes.lookups import dashboard_host, routes_of
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name
from stackd.security.authority import RECOVER_HINT, roots_expiry
from stackd.security.internal_ca import is_private_name

SECRET_WARNING_NS, SECRET_PROBLEM_NS = 21 * 24 * HOUR, 7 * 24 * HOUR
"""Times before expiry at which a user-supplied certificate is reported: first as a warning, then as a problem that needs
action.
"""

ROOT_WARNING_NS, ROOT_PROBLEM_NS = 90 * DAY, 30 * DAY

TRUST_NOTICE_NS = 30 * DAY
"""Time around its expiry in which the former root for private names is reported. stackd can't see who still trusts it."""

NODE_LIFETIME_LEFT = 0.1
"""Share of a node certificate's lifetime below which its renewal is overdue."""


def certificate_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    """Yield a problem for each certificate that is near its expiry or cannot be obtained."""
    yield from _root_problems(view, now)
    yield from _trust_problems(view, now)
    yield from _host_name_problems(view, now)
    yield from _secret_problems(view, now)
    yield from _node_problems(view, now)


def _root_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    if view.authority is None or (until := roots_expiry(view.authority.root_pem)) - now > ROOT_WARNING_NS:
        return
    if (rotation := view.authority.rotation) is not None and roots_expiry(rotation.root_pem) > now:
        then = "start or remove the nodes that its rotation is waiting for; `stackd cluster ca info` lists them"
    elif until > now:
        then = "run `stackd cluster ca rotate`, then issue the users' contexts and tokens again"
    else:
        then = RECOVER_HINT
    is_urgent = until - now <= ROOT_PROBLEM_NS
    yield ProblemView(
        level=ACT if is_urgent else KNOW,
        kind="certificate",
        subject="root certificate",
        what=f"the cluster's root certificate {describe_expiry(until, now)}",
        effect="without a valid root, nodes and remote users cannot connect",
        next=then,
        remind_daily=is_urgent,
    )


def _trust_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    root = view.certificates.get("")
    if root is None or not root.former_until or abs(root.former_until - now) > TRUST_NOTICE_NS:
        return
    if any(is_private_name(one.host) for one in view.certificates.values()):
        yield ProblemView(
            level=KNOW,
            kind="certificate",
            subject="root for local names",
            what=f"the former root certificate for .internal, .test and .localhost {describe_expiry(root.former_until, now)}",
            effect="after that, clients that trust only the former root refuse these names",
            next=f"run `sudo stackd trust` on each machine that last ran it before {(rfc3339(root.issued_at) or '')[:10]}",
        )


def _host_name_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    hosts = {order.host for order in view.name_orders.values() if order.trouble}
    hosts |= {one.host for one in view.certificates.values() if one.host and is_near_expiry(one, now)}
    if not hosts:
        return
    stacks = {route.host: one.stack for one in view.services.values() if not one.removing for route in routes_of(view, one)}
    for host in sorted(hosts & stacks.keys()):
        yield _host_name_problem(host, stacks[host], served_certificate(view, host), view.name_orders.get(host), now)
    if (host := dashboard_host(view)) and host in hosts:
        problem = _host_name_problem(host, "", view.certificates.get(host), view.name_orders.get(host), now)
        yield problem if host in view.certificates else msgspec.structs.replace(problem, effect="the dashboard needs HTTPS")


def _host_name_problem(
    host: str, stack: str, certificate: Certificate | None, order: CertificateOrder | None, now: Instant
) -> ProblemView:
    is_urgent = certificate is not None and is_near_expiry(certificate, now)
    if certificate is None:
        what, effect = f"{host} has no certificate", "it can't be reached over HTTPS"
    elif is_urgent:
        what = f"the certificate of {host} {describe_expiry(certificate.until, now)}"
        effect = "HTTPS still works" if certificate.until > now else "clients refuse to connect over HTTPS"
    else:
        what, effect = f"the certificate of {host} could not be renewed", f"it {describe_expiry(certificate.until, now)}"
    return ProblemView(
        level=ACT if is_urgent else KNOW,
        kind="certificate",
        subject=host,
        stack=stack,
        since=rfc3339(certificate.renew_at) if certificate is not None and certificate.renew_at <= now else None,
        what=what,
        why=order.trouble if order is not None and order.trouble else "it has not been renewed",
        effect=effect,
        next=f"check that the DNS record of {host} points to an entry node",
        other_steps=("check the ACME settings in `stackd cluster info`",),
        remind_daily=is_urgent,
    )


def _secret_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    for name, until in view.cluster.certificate_expiries if view.cluster is not None else ():
        if until - now < SECRET_WARNING_NS and (secret := view.secrets.get(name)) is not None:
            is_urgent = until - now < SECRET_PROBLEM_NS
            yield ProblemView(
                level=ACT if is_urgent else KNOW,
                kind="certificate",
                subject=name,
                stack=secret.stack,
                what=f"the certificate in the secret {name} {describe_expiry(until, now)}",
                why="stackd does not renew certificates from secrets",
                next="put a new certificate and its key into the secret",
                remind_daily=is_urgent,
            )


def _node_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    if view.authority is None:
        return
    for status in view.nodes_in(NodeState.READY):
        if status.certificate and status.certificate.until == roots_expiry(view.authority.root_pem):
            continue  # no renewal can help, and the root is reported
        if status.certificate and status.certificate.until - now < NODE_LIFETIME_LEFT * view.authority.certificate_life_ns:
            name = node_name(view, status.id)
            yield ProblemView(
                level=KNOW if status.certificate.until > now else ACT,
                kind="certificate",
                subject=name,
                what=f"the certificate of node {name} {describe_expiry(status.certificate.until, now)}",
                why="automatic renewal has not succeeded",
                next=f"check the clock and the stackd log on {name}",
                remind_daily=True,
            )
