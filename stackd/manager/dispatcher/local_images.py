"""Asks the nodes which images they have under some tags (design/sources)."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from stackd.api.agent.images import LocalImagesReport, LocalImagesRequest
from stackd.api.agent.messages import LOCAL_IMAGES
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId
from stackd.base.records import Pairs
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Task
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.manager.dispatcher.session import AgentSession

log = logging.getLogger(__name__)

NODE_TIMEOUT_SECONDS = 4.0
"""Maximum time that a deployment waits for the nodes."""


class LocalCopies(NamedTuple):
    """The images that the nodes have under one tag.

    - `ids`: the image's ID on each node that has answered, by node ID.
    - `is_built`: some node's copy is from no registry.
    - `outdated`: the services with a task that has no record of its image, and runs another one than its node's tag.
    """

    ids: Pairs = ()
    is_built: bool = False
    outdated: frozenset[str] = frozenset()


async def find_local_copies(
    view: View, session: Callable[[NodeId], AgentSession], tags: Sequence[str]
) -> dict[str, LocalCopies]:
    """Ask all nodes for their images with these tags. A node that is away or silent is left out."""

    async def ask(node_id: NodeId) -> LocalImagesReport:
        tasks = tuple(task.id for task, image in _unrecorded_tasks(view, node_id) if image in tags)
        request = LocalImagesRequest(tags=tuple(tags), tasks=tasks)
        try:
            return await session(node_id).queries.ask(LOCAL_IMAGES, request, NODE_TIMEOUT_SECONDS)
        except Unavailable as error:
            log.info("failed to ask a node for its images: node=%s reason=%s", node_id, error.message)
            return LocalImagesReport()

    nodes = [status.id for status in view.node_statuses.values() if status.state is NodeState.READY]
    reports = dict(zip(nodes, await asyncio.gather(*map(ask, nodes)), strict=True))
    return {tag: copies_of(view, tag, reports) for tag in tags}


def copies_of(view: View, tag: str, reports: Mapping[NodeId, LocalImagesReport]) -> LocalCopies:
    """Combine what the nodes have reported about one tag."""
    copies = {node_id: image for node_id, report in reports.items() for image in report.images if image.tag == tag}
    outdated = set()
    for node_id, copy in copies.items():
        running = dict(reports[node_id].task_images)
        for task, image in _unrecorded_tasks(view, node_id):
            service = view.services.get(task.service_id)
            if service is not None and image == tag and running.get(task.id, copy.id) != copy.id:
                outdated.add(service.name)
    return LocalCopies(
        ids=tuple(sorted((node_id, copy.id) for node_id, copy in copies.items())),
        is_built=not all(copy.is_pulled for copy in copies.values()),
        outdated=frozenset(outdated),
    )


def _unrecorded_tasks(view: View, node_id: NodeId) -> Iterator[tuple[Task, str]]:
    """Yield the live tasks for which a node has used its own tag, each with that tag."""
    for task in filter(is_live, view.tasks_of_node(node_id)):
        row = view.specs.get(task.spec)
        if row is not None and not row.spec.container.digest and node_id not in dict(row.spec.container.local_ids):
            yield task, row.spec.container.image
