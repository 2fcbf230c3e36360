"""Has the nodes of a rolling update pull its image before their turn (design/releases).

This only saves time, so nothing is stored or retried: a task whose node lacks the image pulls it, and reports any error.

Preparing all tasks ahead instead would reserve memory and an address for each.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from stackd.api.agent.images import PrefetchRequest
from stackd.api.agent.messages import PREFETCH
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.services.executor_choice import chosen_executor
from stackd.engine.state.status import Rollout, TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import ACTIVE, NodeState
from stackd.engine.state.view import View
from stackd.images.logins import registry_of
from stackd.images.reference import normalize_image_name
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.dispatcher.session import AgentSession
from stackd.spec.stack import CONTAINER, TaskSpec

log = logging.getLogger(__name__)

PULLS_MAX = 8
"""Number of nodes that pull ahead at a time, so that the registry has bandwidth left for the tasks that wait."""

PULL_SECONDS = 600.0
"""Time after which a node's pull no longer counts toward PULLS_MAX."""

DEBOUNCE_SECONDS = 1.0


class Pull(NamedTuple):
    node_id: NodeId
    request: PrefetchRequest


def upcoming_pulls(view: View, service: Service) -> Iterator[Pull]:
    """Yield the pulls that a service's update will need, in the order of its slots. A replica usually stays on its node.

    There are none until one node has the image, so the first batch has the registry to itself, and a wrong name fails once.
    """
    spec, tasks = spec_of(view, service.spec), list(filter(is_live, view.each_task_of_service(service.id)))
    outdated = {digest for digest in {task.spec for task in tasks} if _may_pull_beside(view, spec_of(view, digest), spec)}
    new = [task for task in tasks if task.spec == service.spec]
    if not outdated or not any(TaskState.READY <= view.status_of(task.id).state <= TaskState.RUNNING for task in new):
        return
    old = sorted((task.slot, task.node_id) for task in tasks if task.spec in outdated)
    begun = {task.node_id for task in new}
    for node_id in dict.fromkeys(node_id for _, node_id in old if node_id not in begun):
        node = view.node_statuses.get(node_id)
        if node is None or node.state is not NodeState.READY:
            continue
        if "docker" in node.description.executors or chosen_executor(service, spec) == CONTAINER:
            yield Pull(node_id, request_for(spec))


def request_for(spec: TaskSpec) -> PrefetchRequest:
    image, digest = spec.container.image, spec.container.digest
    return PrefetchRequest(image=f"{image}@{digest}" if digest else image, platform=spec.container.platform)


def _may_pull_beside(view: View, old: TaskSpec, new: TaskSpec) -> bool:
    """Return True if a node that runs `old` will need another image from a registry for `new`, and can pull it now."""
    image, cluster = new.container.image, view.cluster
    if cluster is None or request_for(old) == request_for(new) or old.placement != new.placement:
        return False
    registry = registry_of(image)
    if not registry or image.startswith("sha256:") or new.container.pull_policy == "never":
        return False
    if registry != registry_of(old.container.image) and any(login.registry == registry for login in cluster.logins):
        return False  # a node has only the logins of its tasks
    return normalize_image_name(image) not in {pushed.name for pushed in cluster.images}


class ImagePrefetcher:
    """The leader's control loop that asks for the `upcoming_pulls` of all updates, one at a time on each node."""

    def __init__(self, writer: Writer, session: Callable[[NodeId], AgentSession]) -> None:
        self._writer = writer
        self._session = session
        self._asked: set[Pull] = set()
        self.controller = Controller("image-prefetch", self.reconcile, (Rollout, TaskStatus))

    async def reconcile(self) -> None:
        await asyncio.sleep(DEBOUNCE_SECONDS)
        view, jobs = self._writer.view, self.controller.jobs
        upcoming: list[Pull] = []
        for rollout in view.rollouts.values():
            if rollout.state in ACTIVE and (service := view.services.get(rollout.service_id)) is not None:
                with self.controller.isolated(f"pull the image of {service.name} ahead", service.name):
                    upcoming += upcoming_pulls(view, service)
        self._asked.intersection_update(upcoming)
        for pull in upcoming:
            if len(jobs) < PULLS_MAX and pull.node_id not in jobs and pull not in self._asked:
                self._asked.add(pull)
                self.controller.start_job(pull.node_id, partial(self._pull, pull))

    async def _pull(self, pull: Pull) -> None:
        try:
            error = (await self._session(pull.node_id).queries.ask(PREFETCH, pull.request, PULL_SECONDS)).error
        except Unavailable as unavailable:
            error = unavailable.message
        if error:
            log.info("failed to pull an image ahead: node=%s image=%s error=%s", pull.node_id, pull.request.image, error)
        self.controller.wake()
