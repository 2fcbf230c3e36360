"""The stacks, services and tasks that the keys in HAProxy's lines stand for. No I/O.

A line may be read after its route or task has gone, so the most recent of those are remembered.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from stackd.base.records import Record
from stackd.ingress.desired_state import IngressRoute, NodeIngress
from stackd.ingress.requests.proxy_lines import ProxyLine, explain, visitor_text
from stackd.ingress.requests.records import KeptRequest

MAX_FORMER = 2_000
"""The number of removed routes, and of removed tasks, that are remembered."""


class RouteOwner(Record):
    stack: str = ""
    service: str = ""
    route: str = ""


class TaskName(Record):
    name: str = ""
    release: int = 0


_NOBODY = RouteOwner()
_NO_NAME = TaskName()


class Owners(msgspec.Struct, frozen=True):
    """The owner of each target in HAProxy's route map, and the name of each task."""

    routes: dict[str, RouteOwner] = {}
    tasks: dict[str, TaskName] = {}

    def updated(self, desired: NodeIngress) -> Owners:
        routes = {site.target_key: _owner(site) for site in desired.sites}
        servers = (server for site in desired.sites for server in site.servers)
        tasks: dict[str, TaskName] = {server.task: TaskName(name=server.name, release=server.release) for server in servers}
        return Owners(_with_former(routes, self.routes), _with_former(tasks, self.tasks))

    def of(self, line: ProxyLine) -> RouteOwner:
        return self.routes.get(line.target, _NOBODY)

    def describe(self, line: ProxyLine) -> KeptRequest:
        owner = self.of(line)
        task_id = line.task_id
        task = self.tasks.get(task_id, _NO_NAME)
        return KeptRequest(
            at=line.at,
            stack=owner.stack,
            service=owner.service,
            route=owner.route,
            task=task.name,
            task_id=task_id,
            release=task.release,
            method=visitor_text(line.method),
            host=visitor_text(line.host),
            path=visitor_text(line.path),
            client=visitor_text(line.client),
            status=line.sent_status,
            wait_ms=line.waited_ms,
            total_ms=max(line.milliseconds, line.waited_ms),
            sent_bytes=line.bytes,
            reason=explain(line),
        )


def _owner(site: IngressRoute) -> RouteOwner:
    if site.is_dashboard or site.status == 404:  # the latter stands for the paths of a host that no router matches
        return _NOBODY
    return RouteOwner(stack=site.stack, service=site.service, route=site.name)


def _with_former[V](current: dict[str, V], known: Mapping[str, V]) -> dict[str, V]:
    former = [(key, value) for key, value in known.items() if key not in current]
    return dict(former[-MAX_FORMER:]) | current
