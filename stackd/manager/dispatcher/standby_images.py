"""Has the node with a mirror's second copy fetch the images of its services, so that a failover needs no registry.

Nodes keep the images of all services (`manager.images.retention`). Asking again costs a node that has the image one look-up.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from functools import partial

from stackd.api.agent.images import PrefetchRequest
from stackd.api.agent.messages import PREFETCH
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId
from stackd.base.time import MINUTE, Duration, Instant, after
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.mirrors.members import standby_services
from stackd.engine.state.model import Service
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.services.executor_choice import chosen_executor
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.images.logins import registry_of
from stackd.images.reference import normalize_image_name
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.dispatcher.image_prefetch import DEBOUNCE_SECONDS, PULL_SECONDS, Pull, request_for
from stackd.manager.dispatcher.session import AgentSession
from stackd.spec.stack import CONTAINER

log = logging.getLogger(__name__)

RETRY_TIME = Duration(MINUTE)
RECHECK_TIME = Duration(60 * MINUTE)
"""Time after which a node is asked again for an image that it had, because a user may have deleted it."""

INTERVAL_SECONDS = 60.0


def standby_pulls(view: View) -> Iterator[Pull]:
    """Yield the images that the ready nodes would need after a failover, and that they can fetch."""
    for node_id in sorted({mirror.order.secondary for mirror in view.mirrors.values()}):
        status = view.node_statuses.get(node_id)
        if status is None or status.state is not NodeState.READY:
            continue
        for service in standby_services(view, node_id):
            if (request := _request(view, service, status)) is not None:
                yield Pull(node_id, request)


def _request(view: View, service: Service, status: NodeStatus) -> PrefetchRequest | None:
    spec = spec_of(view, service.spec)
    image = spec.container.image
    runs_image = "docker" in status.description.executors or chosen_executor(service, spec) == CONTAINER
    if not runs_image or not registry_of(image) or image.startswith("sha256:"):
        return None
    name = normalize_image_name(image)
    if pushed := next((one for one in (view.cluster.images if view.cluster is not None else ()) if one.name == name), None):
        return PrefetchRequest(image=image, pushed=pushed)
    return request_for(spec) if spec.container.pull_policy != "never" else None


class StandbyImages:
    """The leader's control loop that asks for the `standby_pulls`, one at a time on each node."""

    def __init__(self, writer: Writer, session: Callable[[NodeId], AgentSession]) -> None:
        self._writer = writer
        self._session = session
        self._due: dict[Pull, Instant] = {}
        self.controller = Controller("standby-images", self.reconcile, (Mirror, Service), INTERVAL_SECONDS)

    async def reconcile(self) -> None:
        await asyncio.sleep(DEBOUNCE_SECONDS)
        now = self._writer.deadline_time()
        self._due = {pull: self._due.get(pull, now) for pull in standby_pulls(self._writer.view)}
        for pull, due in self._due.items():
            if due <= now and pull.node_id not in self.controller.jobs:
                self._due[pull] = after(now, RETRY_TIME)
                self.controller.start_job(pull.node_id, partial(self._pull, pull))

    async def _pull(self, pull: Pull) -> None:
        try:
            error = (await self._session(pull.node_id).queries.ask(PREFETCH, pull.request, PULL_SECONDS)).error
        except Unavailable as unavailable:
            error = unavailable.message
        if error:
            log.warning(
                "failed to fetch an image for a failover: node=%s image=%s error=%s", pull.node_id, pull.request.image, error
            )
        self._due[pull] = after(self._writer.deadline_time(), RETRY_TIME if error else RECHECK_TIME)
        self.controller.wake()
