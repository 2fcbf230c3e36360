"""Text output for nodes: the table with Docker's columns and stackd's version, and the detail view. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from stackd.api.views import DiskView, NodeView
from stackd.base.formatting import format_binary_size
from stackd.base.time import Instant
from stackd.cli.render.formats import format_details, table
from stackd.cli.render.humanize import SHORT_ID, format_expiry

_COLUMNS = ("ID", "HOSTNAME", "STATUS", "AVAILABILITY", "MANAGER STATUS", "ENGINE VERSION")
_MORE_COLUMNS = ("TASKS", "ADDRESS", "EXECUTORS", "CPUS", "MEMORY", "OS", "STACKD", "LABELS", "DISK", "MESSAGE")


def node_table(nodes: Sequence[NodeView], *, wide: bool) -> str:
    """Format the table of `stackd node ls`. An asterisk marks the node that the CLI is connected to. Messages about node
    problems get a column if `wide` is set, and are otherwise listed below the table.
    """
    if not wide:
        problems = [f"{one.hostname}: {text}" for one in nodes for text in (one.message, *one.warnings) if text]
        rows = ((*_row(one), one.version) for one in nodes)
        return "\n".join((table((*_COLUMNS, "STACKD"), rows), *([""] if problems else []), *problems))
    return table((*_COLUMNS, *_MORE_COLUMNS), ((*_row(one), *_details(one)) for one in nodes))


def _row(one: NodeView) -> tuple[str, ...]:
    star = " *" if one.self_ else ""
    return (
        f"{one.id[:SHORT_ID]}{star}",
        one.hostname,
        _state(one),
        one.availability.capitalize(),
        one.manager_status.capitalize(),
        one.engine_version,
    )


def _details(one: NodeView) -> tuple[str, ...]:
    return (
        str(one.tasks),
        one.address,
        ",".join(one.executors),
        _cpus(one),
        _memory(one),
        _platform(one),
        one.version,
        _labels(one),
        f"{max(disk.percent for disk in one.disks)}%" if one.disks else "",
        "; ".join(filter(None, (one.message, *one.warnings))),
    )


def format_node(one: NodeView, now: Instant) -> str:
    """Format the detail view of a node, omitting empty fields."""
    changing = f"{one.certificate_role}, becoming {one.role}"
    is_changing = one.certificate_role not in ("", one.role)
    return format_details(
        {
            "ID": one.id,
            "Hostname": one.hostname,
            "Status": _state(one),
            "Message": one.message,
            "Warnings": "; ".join(one.warnings),
            "Probed paths": ", ".join(one.probed),
            "Availability": one.availability.capitalize(),
            "Role": changing if is_changing else one.role,
            "Manager status": one.manager_status.capitalize(),
            "Manager address": one.manager_address,
            "Address": one.address,
            "Public address": ", ".join(one.public_addresses),
            "DNS": "; ".join(filter(None, (one.dns_wait, one.dns_warning))),
            "Tasks": str(one.tasks),
            "Labels": _labels(one),
            "Executors": ", ".join(one.executors),
            "Engine version": one.engine_version,
            "stackd version": one.version,
            "Platform": _platform(one),
            "CPUs": _cpus(one),
            "Memory": _memory(one),
            "Disks": "; ".join(map(_disk, one.disks)),
            "Certificate": format_expiry(one.certificate_until, now),
        }
    )


def _cpus(one: NodeView) -> str:
    reserved = f" ({one.reserved_cpus:g} reserved)" if one.reserved_cpus else ""
    return f"{one.cpus:g}{reserved}" if one.cpus else ""


def _memory(one: NodeView) -> str:
    reserved = f" ({format_binary_size(one.reserved_memory_bytes)} reserved)" if one.reserved_memory_bytes else ""
    return f"{format_binary_size(one.memory_bytes)}{reserved}"


def _platform(one: NodeView) -> str:
    return "/".join(filter(None, (one.os, one.arch)))


def _labels(one: NodeView) -> str:
    return ",".join(f"{key}={value}" if value else key for key, value in sorted(one.labels.items()))


def _disk(disk: DiskView) -> str:
    return f"{disk.path}: {disk.percent}% used, {format_binary_size(disk.free_bytes) or '0B'} free"


def _state(one: NodeView) -> str:
    return "Unhealthy" if one.unhealthy else one.state.capitalize()
