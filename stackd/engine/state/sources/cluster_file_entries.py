"""Finds what the state has for the entries of a cluster file, and which of them have drifted since it was applied."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from typing import Any

from msgspec.structs import replace

from stackd.base.digest_encoding import encode_for_digest
from stackd.base.ids import NodeId
from stackd.base.records import Pairs
from stackd.engine.state.model import Source
from stackd.engine.state.model.cluster_file import Declaration, DeclaredNode
from stackd.engine.state.values import SourceKind
from stackd.engine.state.view import View


def declaration(view: View) -> Declaration:
    return view.cluster.declaration if view.cluster is not None else Declaration()


def managing_source(view: View) -> Source | None:
    """Return the one source whose cluster file is applied, if any."""
    return next((one for one in view.sources.values() if one.manages_cluster), None)


def stored_entries(view: View) -> dict[str, Any]:
    """Return all that a cluster file could declare, by path, without the parts that change by themselves."""
    if (cluster := view.cluster) is None:
        return {}
    sections: dict[str, dict[str, Any]] = {
        "settings": {
            "name": cluster.name,
            "dashboard": cluster.dashboard,
            "rebalance": cluster.rebalance_tasks,
            "audit_days": cluster.audit_days,
            "history": cluster.history_limit,
            "addresses": {"pools": cluster.address_pools, "mask_length": cluster.subnet_bits},
            "path_mtu": cluster.path_mtu,
            "encrypt_traffic": cluster.encrypts_traffic,
            "cert_expiry": view.authority and view.authority.certificate_life_ns,
            "allow": cluster.allowed,
            "backup": cluster.backup,
            "notify": cluster.notify,
            "pushed_image_retention": cluster.pushed_image_retention_ns,
            "lost_after": cluster.lost_after_ns,
            "log_retention": cluster.log_retention.age_ns,
            "log_max_size": cluster.log_retention.max_bytes,
            "acme": cluster.acme,
            "ingress": cluster.ingress,
            "age_keys": cluster.file_keys,
        },
        "nodes": {one.name: (view.nodes.get(one.node_id) or one).labels for one in cluster.declaration.nodes},
        "secrets": {one.name: one for one in view.secrets.values() if not (one.stack or one.removing)},
        "configs": {one.name: one for one in view.configs.values() if not (one.stack or one.removing)},
        "networks": {one.name: one.spec for one in view.networks.values() if not (one.stack or one.removing)},
        "registries": {one.registry: one for one in cluster.logins},
        "backup_targets": {one.name: replace(one, restored=()) for one in cluster.backup_targets},
        "users": {one.name: replace(one, version=0) for one in view.users.values()},
        "sources": {
            one.name: one.configuration for one in view.sources.values() if one.kind is SourceKind.GIT and not one.preview_of
        },
        "environments": {one.name: one for one in cluster.environment_keys},
    }
    return {f"{section}.{name}": value for section, found in sections.items() for name, value in found.items()}


def fingerprints(view: View, paths: Iterable[str]) -> Pairs:
    """Return a digest of what is stored for each entry."""
    stored = stored_entries(view)
    return tuple((path, hashlib.sha256(encode_for_digest(stored.get(path))).hexdigest()[:16]) for path in sorted(paths))


def drifted_entries(view: View) -> list[str]:
    """Return the paths of the declared entries that a command has changed or removed."""
    if not (owned := dict(declaration(view).owned)):
        return []
    stored = stored_entries(view)
    return [path for path, digest in fingerprints(view, owned) if digest != owned[path] or path not in stored]


def declared_commit(view: View) -> str:
    """Return the commit whose cluster file was applied last, or ""."""
    declared = declaration(view)
    return declared.commit if declared.owned else ""


def unbound_nodes(view: View) -> list[DeclaredNode]:
    """Return the entries under `nodes` that no member of the cluster is bound to."""
    return [one for one in declaration(view).nodes if one.node_id not in view.nodes]


def with_bindings(view: View, nodes: Sequence[DeclaredNode]) -> tuple[DeclaredNode, ...]:
    """Bind the entries of a new file. An ID that is new in the file takes precedence over an earlier binding."""
    known = {one.name: one for one in declaration(view).nodes}
    listed = {
        one.name: NodeId(one.listed_id)
        for one in nodes
        if one.listed_id in view.nodes and (one.name not in known or known[one.name].listed_id != one.listed_id)
    }
    taken = set(listed.values())
    bound = {name: one.node_id for name, one in known.items() if one.node_id not in taken} | listed
    return tuple(replace(one, node_id=bound.get(one.name, NodeId(""))) for one in nodes)
