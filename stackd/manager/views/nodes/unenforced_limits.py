"""Reports tasks that run without a limit of their service, because their node's kernel can't enforce it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from stackd.api.views import KNOW, ProblemView
from stackd.engine.state.task_state import has_process
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name

MAX_NODES_SHOWN = 3


def limit_problems(view: View) -> Iterator[ProblemView]:
    """Yield a problem for each service and set of limits that its running tasks lack."""
    nodes: defaultdict[tuple[str, str, tuple[str, ...]], set[str]] = defaultdict(set)
    for status in view.statuses.values():
        if not status.unenforced_limits or not has_process(status.state):
            continue
        if (task := view.tasks.get(status.id)) and (service := view.services.get(task.service_id)):
            nodes[service.stack, service.name, status.unenforced_limits].add(node_name(view, task.node_id))
    for (stack, subject, limits), names in sorted(nodes.items()):
        where = ", ".join(sorted(names)[:MAX_NODES_SHOWN])
        if len(names) > MAX_NODES_SHOWN:
            where += f" and {len(names) - MAX_NODES_SHOWN} more"
        yield ProblemView(
            level=KNOW,
            kind="limits",
            subject=subject,
            stack=stack,
            what=f"limits of {subject} ({', '.join(limits)}) are not enforced on {where}",
            why="the kernel provides no cgroup support for them",
            effect=f"{subject} can use more than its file allows",
            next=f"run `stackd doctor` on {min(names)}, or remove these limits",
        )
