"""Text output for cluster settings, cluster status, and join and unlock instructions. No I/O."""

from __future__ import annotations

import shlex

from stackd.api.cluster import JoinTokenResponse
from stackd.api.node import LocalNodeView
from stackd.api.transport.addresses import ManagerAddress
from stackd.api.views import ClusterInfoView, ClusterView, EncryptionView, IngressSettingsView
from stackd.base.formatting import format_binary_size, format_short_duration
from stackd.base.time import Instant
from stackd.cli.render.formats import format_details
from stackd.cli.render.humanize import ago, count, format_expiry, human_duration
from stackd.engine.state.host_policy import HOST, format_allowlist
from stackd.engine.state.values import IngressSettings

_STATES = {
    "idle": "not in a cluster; run `stackd cluster init` or `stackd cluster join`",
    "locked": "locked manager, waiting for its unlock key",
    "excluded": "former manager, excluded by a recovery",
    "alone": "single-node cluster",
    "worker": "worker",
    "manager": "manager",
}


def format_settings(info: ClusterInfoView) -> str:
    """Format the cluster settings that `stackd cluster update` can change."""
    return format_details(_settings(info.cluster) | {"Autolock": _autolock(info), "Certificates": _certificate_lifetime(info)})


def _acme_challenge(settings: ClusterView) -> str:
    """Format the ACME challenge type and the DNS provider or hook, or return "" if neither is configured."""
    editor = f"{settings.acme_dns} with the secret {settings.acme_dns_secret}" if settings.acme_dns else settings.acme_hook
    how = [settings.acme_challenge, f"wildcards via {editor}" if editor else ""]
    return f" ({', '.join(filter(None, how))})" if any(how) else ""


def _ingress(settings: IngressSettingsView | None) -> dict[str, str]:
    if settings is None:
        return {}
    return {
        "Trusted proxies": ", ".join(settings.trusted_proxies),
        "Middlewares": ", ".join(settings.middlewares),
        "Default rule": settings.default_rule,
        "Health path": settings.health_path,
        "Entry DNS": ", ".join(settings.entry_dns),
        "Access log": "on" if settings.access_log else "",
        "Keep requests": "off" if settings.keep_requests is False else "",
        "Header limit": f"{settings.header_limit // 1024} KiB"
        if settings.header_limit != IngressSettings().header_limit
        else "",
    }


def _settings(settings: ClusterView) -> dict[str, str]:
    retention = settings.pushed_image_retention_seconds
    rebalance = f"{settings.rebalance_tasks} tasks at a time" if settings.rebalance_tasks else "off"
    return {
        "ID": settings.id,
        "Name": settings.name,
        "Dashboard": settings.dashboard_url,
        "History": f"{settings.history_limit} tasks per slot",
        "Rebalance": rebalance,
        "Audit log": f"{settings.audit_days} days" if settings.audit_days else "",
        "Task logs": _log_retention(settings) if settings.log_max_bytes else "",
        "Subnets": f"/{settings.subnet_bits} of {', '.join(settings.address_pools)}",
        "Path MTU": f"at most {settings.path_mtu} bytes" if settings.path_mtu else "",
        "Encryption": _encryption(settings.encryption),
        "Host access": format_allowlist(settings.allowed),
        "Host names": f"certificates from {settings.acme_directory}{_acme_challenge(settings)}" if settings.acme_email else "",
        **_ingress(settings.ingress),
        "Backups": f"{settings.backup_schedule} to {settings.backup_to}" if settings.backup_to else "",
        "Lost after": human_duration(settings.lost_after_seconds).lower() if settings.lost_after_seconds else "",
        "Notify": ", ".join(settings.notify),
        "Images": f"pushed images are kept for {human_duration(retention).lower()}, or longer if needed" if retention else "",
        "Secrets": "shared by all stacks" if HOST in settings.allowed else "isolated per source",
    }


def _encryption(encryption: EncryptionView | None) -> str:
    if encryption is None or encryption.setting is None:
        return ""
    word = "on" if encryption.setting else "off"
    if encryption.is_settled:
        return f"{word} for the tasks' traffic between nodes"
    return f"turning {word} ({encryption.stage}): {'; '.join(encryption.waits)}"


def _log_retention(settings: ClusterView) -> str:
    seconds = settings.log_retention_seconds
    if not seconds:
        return "deleted with their tasks"
    age = f"{seconds // 86_400}d" if seconds % 86_400 == 0 else format_short_duration(seconds)
    return f"kept for {age} after a task's removal, up to {format_binary_size(settings.log_max_bytes)} per node"


def format_cluster_info(local_node: LocalNodeView | None, cluster: ClusterInfoView | None, now: Instant) -> str:
    """Format the output of `stackd cluster info`: the local node and the cluster, each if available."""
    node_lines = _local_node_lines(local_node, now) if local_node is not None else {}
    return format_details(node_lines | (_cluster_lines(cluster, now) if cluster is not None else {}))


def _local_node_lines(local_node: LocalNodeView, now: Instant) -> dict[str, str]:
    return {
        "This node": _STATES.get(local_node.state, local_node.state),
        "Node ID": local_node.node_id,
        "Waiting for": local_node.message if local_node.state != "idle" else "",
        "Executor": local_node.executor,
        "Advertises": local_node.advertise if local_node.state == "manager" else "",
        "Known managers": ", ".join(local_node.managers) if local_node.state == "worker" else "",
        "Certificate": format_expiry(local_node.certificate_until, now),
    }


def _cluster_lines(info: ClusterInfoView, now: Instant) -> dict[str, str]:
    settings = _settings(info.cluster)
    return {
        "Cluster": settings.pop("ID"),
        "Leader": info.leader,
        "Managers": ", ".join(info.managers),
        "Nodes": f"{info.nodes}, {info.nodes_ready} ready",
        "Autolock": _autolock(info),
        **settings,
        **ca_lines(info, now),
    }


def ca_lines(info: ClusterInfoView, now: Instant) -> dict[str, str]:
    """Return the detail lines for the cluster CA, or {} if the cluster has none."""
    if not info.root_digest:
        return {}
    rotation = info.rotation
    return {
        "Root digest": info.root_digest,
        "Root expires": (info.root_expires_at or "")[:10],
        "Certificates": _certificate_lifetime(info),
        "New root": f"{rotation.digest}, since {ago(rotation.started_at, now)}" if rotation else "",
        "Pending": f"{count(len(rotation.behind), 'node')}: {', '.join(rotation.behind)}" if rotation else "",
    }


def _certificate_lifetime(info: ClusterInfoView) -> str:
    return f"valid for {human_duration(info.certificate_life_seconds)}" if info.root_digest else ""


def _autolock(info: ClusterInfoView) -> str:
    return "on" if info.autolock else "off"


def format_join_instructions(role: str, response: JoinTokenResponse) -> str:
    """Format the instructions for joining a node, using Docker's wording."""
    return "\n".join(
        (
            f"To add a {role} to this cluster, run this on a host where `stackd daemon` runs:",
            "",
            f"    stackd cluster join --token {response.token} {join_address(response)}",
            "",
        )
    )


def format_host_access_notice(allowed: tuple[str, ...]) -> str:
    """Format the notice that `stackd cluster init` prints about which host paths and privileges a stack may use if it is
    deployed from git or by a non-admin user.
    """
    return "\n".join(
        (
            f"Host access for stacks from deployers and git sources: {format_allowlist(allowed)}. "
            "Admins have full host access.",
            "To allow full host access for all stacks, run `stackd cluster update --allow-add host`.",
        )
    )


def join_address(response: JoinTokenResponse) -> str:
    """Return the manager address to show in the `stackd cluster join` instructions, or "" if no manager is listening yet. A
    manager listens on three consecutive ports, and users give the first.
    """
    if not response.addresses:
        return ""
    return shlex.quote(str(ManagerAddress.of_joiners(response.addresses[0])))  # brackets are a pattern in the shell


def format_unlock_key(key: str) -> str:
    return "\n".join(
        (
            "To unlock a manager after it restarts, run `stackd cluster unlock` on it and provide this key:",
            "",
            f"    {key}",
            "",
            "Store this key outside the cluster: a restarted manager cannot be unlocked without it.",
        )
    )
