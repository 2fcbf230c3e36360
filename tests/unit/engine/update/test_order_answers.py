"""Records the order in which each kind of service is replaced, and what the plan and the warnings assume about it."""

import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import RollbackService
from stackd.engine.slots.nodes.task_moves import drains_start_first
from stackd.engine.slots.replacement_order import OrderReason, Outgoing, replacement_order
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.draft import Draft
from stackd.engine.state.status import ListeningSocket
from stackd.engine.state.task_state import TaskState
from stackd.manager.deploy.plan_requests import _may_hand_over
from stackd.manager.views.volumes.shared_writers import shared_directory_problems
from stackd.spec.stack import ContainerSpec, Placement, ServiceMode, UpdateOrder
from stackd.spec.stack.service import LogsAndCaches, UnlessData
from tests.support.builders.engine import QUICK, TEST_USER, a_spec, settings
from tests.unit.engine.volumes.disposable_support import NAMED_CACHE, SOCKET
from tests.unit.engine.volumes.task_data_support import ANONYMOUS, COMPOSE, FOLDER, NAMED, DataCluster

START_FIRST = replace(QUICK, order=UpdateOrder.START_FIRST)
BOTH = (UnlessData.UPDATE_ORDER, UnlessData.ROLLBACK_ORDER)


class Case(DataCluster):
    """One replica on one node. It updates and rolls back start-first, unless `wanted` says otherwise."""

    def __init__(self, mounts=(), task=None, *, listens=False, **wanted):
        super().__init__(1, checked=False)
        self._mounts = tuple(mounts)
        self._spec = a_spec(**(task or {}))
        self._listens = listens
        self._wanted = settings(**{"update": START_FIRST, "rollback": START_FIRST, **wanted})

    def _operate(self, task):
        status = super()._operate(task)
        if self._listens and status is not None and status.state is TaskState.RUNNING:
            return replace(status, listeners=(ListeningSocket(port=80, address="0.0.0.0"),))
        return status

    def deploy_image(self, image):
        self.run(replace(self._spec, container=ContainerSpec(image=image, mounts=self._mounts)), self._wanted)

    def watch_replacement(self):
        """Return what happens first, "start" or "stop", with a "!" if the new task stores an order of its own."""
        (old,) = self.running()
        self.until(lambda: any(task.id != old.id and task.desired is TaskState.RUNNING for task in self.live()))
        first = "start" if len(self.live()) == 2 else "stop"
        if self.live()[-1].order is not None:
            first += "!"
        self.settle()
        return first


KEPT = {"mounts": [ANONYMOUS], "task": COMPOSE}
SERVICES = {
    "start-first": {},
    "stop-first": {"update": QUICK, "rollback": QUICK},
    "stop-first-rollback": {"rollback": QUICK},
    "stop-first-drain": {"drain_stop_first": True},
    "start-first-drain": {"update": QUICK, "drain_start_first": True},
    "global": {"mode": ServiceMode.GLOBAL},
    "one-per-node": {"task": {"placement": Placement(max_per_node=1)}},
    "volume": {"mounts": [NAMED]},
    "volume-stop-first": {"mounts": [NAMED], "update": QUICK},
    "volume-read-only": {"mounts": [replace(NAMED, read_only=True)]},
    "volume-listed": {"mounts": [NAMED], "shared_mounts": ("/data",)},
    "volume-of-all-replicas": {"mounts": [NAMED], "shares_data": True},
    "volume-per-task": {"mounts": [replace(NAMED, source="shop_{{.Task.ID}}")]},
    "volume-on-nfs": {"mounts": [replace(NAMED, driver_options=(("type", "nfs"),))]},
    "cache": {"mounts": [NAMED_CACHE]},
    "cache-shared": {"mounts": [NAMED_CACHE], "logs_and_caches": LogsAndCaches.SHARED},
    "folder": {"mounts": [FOLDER]},
    "folder-stop-first": {"mounts": [FOLDER], "update": QUICK},
    "socket": {"mounts": [SOCKET]},
    "anonymous": {"mounts": [ANONYMOUS], "unless_data": BOTH},
    "kept": KEPT,
    "kept-unless-data": KEPT | {"unless_data": BOTH},
    "kept-in-rollback": KEPT | {"unless_data": (UnlessData.ROLLBACK_ORDER,)},
    "kept-listed": KEPT | {"unless_data": BOTH, "shared_mounts": ("/data",)},
    "kept-read-only": KEPT | {"unless_data": BOTH, "mounts": [replace(ANONYMOUS, read_only=True)]},
    "kept-with-folder": KEPT | {"unless_data": BOTH, "mounts": [ANONYMOUS, replace(FOLDER, target="/files")]},
    "listening": {"unless_silent": BOTH, "listens": True},
    "silent": {"unless_silent": BOTH},
    "silent-in-update": {"unless_silent": (UnlessData.UPDATE_ORDER,)},
    "silent-with-folder": {"unless_silent": BOTH, "mounts": [FOLDER]},
}

RECORDED = """
                       handover warning drain update rollback
start-first            .        .       start start  start
stop-first             .        .       stop  stop   stop
stop-first-rollback    .        .       start start  stop
stop-first-drain       .        .       stop  start  start
start-first-drain      .        .       start stop   start
global                 .        .       stop  start  start
one-per-node           .        .       start stop!  stop!
volume                 .        .       stop  stop!  stop!
volume-stop-first      .        .       stop  stop!  stop!
volume-read-only       .        .       stop  stop!  stop!
volume-listed          .        .       stop  start  start
volume-of-all-replicas .        .       stop  stop!  stop!
volume-per-task        .        .       stop  start  start
volume-on-nfs          yes      yes     stop  start  start
cache                  .        .       stop  stop!  stop!
cache-shared           .        .       stop  start  start
folder                 yes      yes     stop  start  start
folder-stop-first      .        .       stop  stop   start
socket                 .        .       stop  start  start
anonymous              .        .       stop  start  start
kept                   yes      yes     stop  start  start
kept-unless-data       yes      .       stop  stop!  stop!
kept-in-rollback       yes      .       stop  start  stop!
kept-listed            .        .       stop  start  start
kept-read-only         yes      .       stop  stop!  stop!
kept-with-folder       yes      yes     stop  stop!  stop!
listening              .        .       start start  start
silent                 .        .       stop  stop!  stop!
silent-in-update       .        .       stop  stop!  start
silent-with-folder     yes      yes     stop  stop!  stop!
"""
"""The plan's handover and the warning about two writers assume start-first if only a node's report rules it out."""


def answers(name):
    case = Case(**SERVICES[name])
    case.deploy_image("v1")
    case.settle()
    slots = SlotSet(Draft(case.view, case.now, case.entropy), case.service(), None)
    found = {
        "handover": "yes" if _may_hand_over(case.view, case.service()) else ".",
        "warning": "yes" if list(shared_directory_problems(case.view)) else ".",
        "drain": "start" if drains_start_first(slots) else "stop",
    }
    case.deploy_image("v2")
    found["update"] = case.watch_replacement()
    case.submit(RollbackService(name="shop_web", principal=TEST_USER))
    found["rollback"] = case.watch_replacement()
    return found


@pytest.mark.parametrize("name", SERVICES)
def test_a_service_is_replaced_in_its_recorded_order(name):
    columns, *rows = map(str.split, RECORDED.strip().splitlines())
    recorded = {service: dict(zip(columns, cells, strict=True)) for service, *cells in rows}
    assert answers(name) == recorded[name]


@pytest.mark.parametrize(
    ("name", "reason"),
    [
        ("stop-first", OrderReason.CONFIGURED),
        ("volume", OrderReason.NAMED_VOLUME),
        ("kept-unless-data", OrderReason.KEPT_VOLUME),
        ("silent", OrderReason.SILENT),
    ],
)
def test_stop_first_comes_with_its_reason(name, reason):
    case = Case(**SERVICES[name])
    case.deploy_image("v1")
    case.settle()
    service = case.service()
    order = replacement_order(case.view, service, spec_of(case.view, service.spec), outgoing=Outgoing(case.running()))
    assert order == (UpdateOrder.STOP_FIRST, reason)
