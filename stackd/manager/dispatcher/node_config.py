"""Pure functions that compute a node's configuration: manager addresses, trusted roots and certificate renewal.

The dispatcher sends the configuration to a node whenever it changes.
"""

from __future__ import annotations

from stackd.api.agent.messages import NodeConfig
from stackd.base.ids import NodeId
from stackd.base.time import SECOND, Duration
from stackd.engine.state.model import CertificateAuthority
from stackd.engine.state.values.log_retention import LogRetention
from stackd.engine.state.view import View
from stackd.manager.auth.issuer import effective_role, roots_of

RENEWALS_PER_SECOND = 20
"""Cluster-wide certificate renewal rate during a root rotation. Renewals are spread over the time that this rate needs."""


def node_config(view: View, node_id: NodeId, managers: tuple[str, ...]) -> NodeConfig:
    """Return the configuration that the leader sends to a node's agent: the addresses in `managers`, the trusted root CA
    certificates, how soon to renew the node's certificate, and how long to keep logs.
    """
    authority = view.authority
    retention = view.cluster.log_retention if view.cluster is not None else LogRetention()
    if authority is None:
        return NodeConfig(managers=managers, log_retention=retention)
    return NodeConfig(
        managers=managers,
        roots=roots_of(authority),
        renew_within_ns=_renew_within(view, authority, node_id),
        log_retention=retention,
    )


def manager_addresses(view: View) -> tuple[str, ...]:
    """Return the addresses at which managers serve nodes, with the leader first."""
    found = [status.manager for status in view.node_statuses.values() if status.manager is not None and status.manager.address]
    return tuple(one.address for one in sorted(found, key=lambda one: (not one.leader, one.address)))


def _renew_within(view: View, authority: CertificateAuthority, node_id: NodeId) -> Duration | None:
    """Return how soon a node must renew its certificate: immediately after a role change, or within a window that spreads the
    load during a root CA rotation. Return None if no renewal is needed.
    """
    status = view.node_statuses.get(node_id)
    if status is None or status.certificate is None:
        return None
    if status.certificate.role is not effective_role(view, node_id):
        return Duration(0)
    newest = authority.rotation.issuer if authority.rotation is not None else authority.issuer
    if status.certificate.issuer != newest:
        return Duration(len(view.nodes) * SECOND // RENEWALS_PER_SECOND)
    return None
