"""The detail view of `stackd service inspect`. No I/O."""

from __future__ import annotations

from typing import Any

import msgspec

from stackd.api.control.service import ServiceDetail
from stackd.base.time import Instant
from stackd.cli.render.formats import format_details
from stackd.cli.render.humanize import ago, ports, replicas, yes_no
from stackd.cli.render.problems import problem_lines
from stackd.cli.render.runs import run_details


def format_service(detail: ServiceDetail, now: Instant) -> str:
    """Format a service's status and spec, omitting empty fields."""
    service = detail.service
    rollout = service.rollout
    lines = {
        "Name": service.name,
        "ID": service.id,
        "Stack": service.stack,
        "Mode": service.mode,
        "Replicas": replicas(service) if service.runs else f"{replicas(service)} running, {service.updated} up to date",
        **run_details(service.runs, now),
        "Image": service.image,
        "Ports": ports(service.ports),
        "Health": service.health,
        "Converged": yes_no(service.converged),
        "Message": service.message,
        "Internal error": service.frozen,
        "Manual override": yes_no(service.override) if service.override else "",
        "Revision": service.revision,
        "Created": ago(service.created_at, now),
        "Updated": ago(service.updated_at, now),
        "Rollout": rollout.state.replace("_", " ") if rollout else "",
        " Progress": f"{rollout.done}/{rollout.total} slots, {rollout.failed} failed" if rollout else "",
        " Started": ago(rollout.started_at, now) if rollout else "",
        " Completed": ago(rollout.completed_at, now) if rollout else "",
        " Message": rollout.message if rollout else "",
    }
    problem = [problem_lines(service.problem, now)] if service.problem else []
    return "\n".join((format_details(lines), *problem, "Spec:", *_tree(detail.spec, " ")))


def _tree(value: Any, indent: str) -> list[str]:
    """Format a JSON object as indented lines, omitting empty values."""
    if not isinstance(value, dict):
        return [f"{indent}{_plain(value)}"]
    lines: list[str] = []
    for key, inner in value.items():
        if inner in (None, "", 0, [], {}, False):
            continue
        if isinstance(inner, dict):
            below = _tree(inner, f"{indent} ")
            lines += [f"{indent}{key}:", *below] if below else []
        else:
            lines.append(f"{indent}{key}: {_plain(inner)}")
    return lines


def _plain(value: Any) -> str:
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()
