"""Tables and detail views for networks, volumes, configs and secrets. No I/O. The views never contain secret values."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from stackd.api.control.objects import ConfigDetail
from stackd.api.views import AttachmentView, ConfigView, NetworkNodeView, NetworkView, SecretView, VolumeView
from stackd.base.formatting import format_binary_size
from stackd.base.time import Instant
from stackd.cli.render.formats import format_details, table
from stackd.cli.render.humanize import SHORT_ID, ago, yes_no
from stackd.cli.render.mirrors import mirror_cell, mirror_details

_SERVICES_SHOWN = 3


def network_table(networks: Sequence[NetworkView], *, wide: bool) -> str:
    headers: tuple[str, ...] = ("ID", "NAME", "DRIVER", "SUBNET", "STATE", "SERVICES")
    rows = [_network_row(one) for one in networks]
    if wide:
        headers = (*headers, "GATEWAY", "ADDRESSES", "VXLAN ID", "STACK", "MESSAGE")
        rows = [(*row, *_network_details(one)) for row, one in zip(rows, networks, strict=True)]
    return table(headers, rows)


def _network_row(one: NetworkView) -> tuple[str, ...]:
    subnets = ", ".join(part.subnet for part in one.subnets)
    return one.id[:SHORT_ID], one.name, one.driver, subnets, one.state, _services(one.services)


def _network_details(one: NetworkView) -> tuple[str, ...]:
    gateways = ", ".join(part.gateway for part in one.subnets)
    return gateways, _addresses(one), str(one.vxlan_id or ""), one.stack, one.message


def _addresses(one: NetworkView) -> str:
    return f"{one.addresses} of {one.capacity}" if one.capacity else ""


def _services(names: Sequence[str]) -> str:
    """Format the first few service names, followed by the number of remaining ones."""
    more = len(names) - _SERVICES_SHOWN
    return ", ".join(names[:_SERVICES_SHOWN]) + (f" and {more} more" if more > 0 else "")


def volume_table(volumes: Sequence[VolumeView], now: Instant) -> str:
    headers: tuple[str, ...] = ("NAME", "NODE", "STATE", "USED BY", "WRITTEN SINCE", "LAST BACKUP")
    rows: list[tuple[str, ...]] = [
        (one.name, _node_of(one), one.state, _users_of(one), ago(one.since, now), _last_backup(one, now)) for one in volumes
    ]
    if any(volume.mirror for volume in volumes):
        headers = (*headers, "MIRROR")
        rows = [(*row, mirror_cell(volume)) for row, volume in zip(rows, volumes, strict=True)]
    return table(headers, rows)


def _users_of(volume: VolumeView) -> str:
    """List a volume's replicas. An anonymous one has its path too, of which its name says nothing."""
    users = _services(volume.used_by)
    return f"{users} at {volume.anonymous_path}" if users and volume.anonymous_path else users


def _last_backup(one: VolumeView, now: Instant) -> str:
    """Format the age of a volume's last successful backup, noting whether a later backup failed."""
    if one.backup is None:
        return ""
    return (ago(one.backup.at, now) or "never") + (" (last attempt failed)" if one.backup.error else "")


def format_volume(one: VolumeView, now: Instant) -> str:
    """Format the `stackd volume inspect` output for a volume's copy on one node."""
    return format_details(
        {
            "Name": one.name,
            "Node": _node_of(one),
            "State": one.state,
            "Used by": ", ".join(one.used_by),
            **mirror_details(one),
            "Anonymous at": one.anonymous_path,
            "Written since": ago(one.since, now),
            "Last backup": f"{_last_backup(one, now)}, {one.backup.snapshot} in {one.backup.target}" if one.backup else "",
            "Backup failed": f"{ago(one.backup.failed_at, now)}: {one.backup.error}" if one.backup and one.backup.error else "",
        }
    )


def _node_of(one: VolumeView) -> str:
    return one.node if one.node_state == "ready" else f"{one.node} ({one.node_state})"


def config_table(configs: Sequence[ConfigView], now: Instant, *, wide: bool) -> str:
    headers: tuple[str, ...] = ("ID", "NAME", "SIZE", "SERVICES", "CREATED", "UPDATED")
    rows: list[tuple[str, ...]] = [
        (one.id[:SHORT_ID], one.name, format_binary_size(one.size_bytes), _services(one.services), *_times(one, now))
        for one in configs
    ]
    if wide:
        headers = (*headers, "STATE", "STACK", "DIGEST", "LABELS")
        rows = [
            (*row, one.state, one.stack, one.digest[:SHORT_ID], _pairs(one.labels))
            for row, one in zip(rows, configs, strict=True)
        ]
    return table(headers, rows)


def secret_table(secrets: Sequence[SecretView], now: Instant, *, wide: bool) -> str:
    headers: tuple[str, ...] = ("ID", "NAME", "SERVICES", "CREATED", "UPDATED")
    rows: list[tuple[str, ...]] = [(one.id[:SHORT_ID], one.name, _secret_uses(one), *_times(one, now)) for one in secrets]
    if wide:
        headers = (*headers, "STATE", "STACK", "LABELS")
        rows = [(*row, one.state, one.stack, _pairs(one.labels)) for row, one in zip(rows, secrets, strict=True)]
    return table(headers, rows)


def _secret_uses(secret: SecretView) -> str:
    return _services([*(f"(cluster setting {name})" for name in secret.settings), *secret.services])


def _times(one: ConfigView | SecretView, now: Instant) -> tuple[str, str]:
    return ago(one.created_at, now), ago(one.updated_at, now)


def _pairs(labels: Mapping[str, str]) -> str:
    return ",".join(f"{key}={value}" for key, value in sorted(labels.items()))


def format_network(one: NetworkView, now: Instant) -> str:
    return format_details(
        {
            "Name": one.name,
            "ID": one.id,
            "Stack": one.stack,
            "Driver": one.driver,
            "State": one.state,
            "Message": one.message,
            "Subnet": ", ".join(part.subnet for part in one.subnets),
            "Gateway": ", ".join(part.gateway for part in one.subnets),
            "Range": ", ".join(part.ip_range for part in one.subnets if part.ip_range),
            "Addresses": f"{_addresses(one)} in use" if one.capacity else "",
            "VXLAN id": str(one.vxlan_id or ""),
            "Internal": yes_no(one.internal),
            "Attachable": yes_no(one.attachable),
            "IPv6": yes_no(one.ipv6),
            "Options": _pairs(one.driver_options),
            "Labels": _pairs(one.labels),
            "Services": ", ".join(one.services),
            "Containers": ", ".join(map(_attached, one.containers)),
            "Created": ago(one.created_at, now),
        }
    )


def _attached(one: AttachmentView) -> str:
    parts = [one.container, *(text.partition("/")[0] for text in one.addresses), f"on {one.node}"]
    return " ".join([*parts, *(["(stopped)"] if one.state == "stopped" else [])])


def network_node_table(nodes: Sequence[NetworkNodeView]) -> str:
    """Format a network's status on each node, with one row per fault."""
    rows: list[tuple[str, str, str]] = []
    for one in nodes:
        first, *others = one.faults or ("in sync",)
        rows += [(one.node, str(one.tasks), first), *(("", "", text) for text in others)]
    return table(("NODE", "TASKS", "STATE"), rows)


def format_config(detail: ConfigDetail, now: Instant) -> str:
    """Format the detail view of a config, including its content if it is text."""
    one = detail.config
    head = format_details(
        {
            "Name": one.name,
            "ID": one.id,
            "Stack": one.stack,
            "State": one.state,
            "Digest": one.digest,
            "Size": format_binary_size(one.size_bytes),
            "Template": one.template,
            "Labels": _pairs(one.labels),
            "Services": ", ".join(one.services),
            "Created": ago(one.created_at, now),
            "Updated": ago(one.updated_at, now),
        }
    )
    try:
        text = detail.data.decode()
    except UnicodeDecodeError:
        text = f"({len(detail.data)} bytes of binary data)"
    return f"{head}\nContent:\n{text}".rstrip("\n")


def format_secret(one: SecretView, now: Instant) -> str:
    return format_details(
        {
            "Name": one.name,
            "ID": one.id,
            "Stack": one.stack,
            "State": one.state,
            "Template": one.template,
            "Labels": _pairs(one.labels),
            "Services": ", ".join(one.services),
            "Cluster settings": ", ".join(one.settings),
            "Created": ago(one.created_at, now),
            "Updated": ago(one.updated_at, now),
        }
    )
