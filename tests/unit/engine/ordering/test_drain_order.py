"""A drain moves services before those that they depend on stop, and ends whatever becomes of them (design/releases)."""

import pytest
from msgspec.structs import replace

from stackd.base.time import MINUTE, SECOND
from stackd.engine.admit.inputs import UpdateNode
from stackd.engine.slots.slots import is_live
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import Availability
from stackd.manager.views.nodes.listing import node_view
from stackd.manager.views.volumes.drain_stops import stopped_databases
from stackd.spec.stack import (
    ContainerSpec,
    Dependency,
    Mount,
    MountType,
    Resources,
    RestartPolicy,
    ServiceMode,
    UpdateConfig,
    UpdateOrder,
)
from tests.support.builders.dependencies import STARTED
from tests.support.builders.engine import NO_WAIT, TEST_USER, ToyCluster, a_spec, on, settings

HERE = on("node.hostname==host1")
START_FIRST = UpdateConfig(order=UpdateOrder.START_FIRST, monitor_ns=SECOND)
STOP_FIRST = UpdateConfig(monitor_ns=SECOND)
POSTGRES = "/var/lib/postgresql/data"


def with_volume(image, target="/data", **fields):
    mounts = (Mount(type=MountType.VOLUME, source=f"{image}_data", target=target),)
    return replace(a_spec(image, **fields), container=ContainerSpec(image=image, mounts=mounts))


def needing(*names, **fields):
    return settings(depends_on=tuple(Dependency(service=name, condition=STARTED) for name in names), **fields)


class Site(ToyCluster):
    """Services on node1, beside an empty node2. `web` starts only while `db` runs. Otherwise it exits or `hangs`."""

    def __init__(self, *, has_needs=False, web=None, web_spec=None, db_spec=None, others=()):
        super().__init__(1)
        self.log = []
        self.hangs = False
        self.is_web_broken = False
        web = {"update": START_FIRST, **(web or {})}
        web_spec = web_spec or a_spec("web")
        db = ("db", db_spec or with_volume("db"), settings())
        self.db = "platform_db" if has_needs else "shop_db"
        if has_needs:
            self.deploy(db, stack="platform")
            self.settle()
            self.deploy(("web", web_spec, settings(**web)), *others, needs=(("shop", "platform"),))
        else:
            self.deploy(db, ("web", web_spec, needing(*web.pop("needs", ["db"]), **web)), *others)
        self.settle()
        self.join(2)
        self.log.clear()

    def _operate(self, task):
        report, image = super()._operate(task), self._image(task)
        if report is None:
            return None
        if report.state is TaskState.RUNNING and image == "web" and (self.is_web_broken or not self.running(self.db)):
            starting = replace(report, state=TaskState.STARTING)
            if not self.hangs:
                return self._fault(starting, "connection refused")
            return None if self.state(task) is TaskState.STARTING else starting
        if report.state is TaskState.RUNNING:
            self.log.append(f"start {image}")
        elif report.state is TaskState.SHUTDOWN and self.state(task) is TaskState.RUNNING:
            self.log.append(f"stop {image}")
        return report

    def is_drained(self):
        return all(is_terminal(self.state(task)) for task in self.view.tasks_of_node("node1"))

    def finish(self, limit=60):
        self.until(self.is_drained, limit=limit)


@pytest.mark.parametrize("has_needs", [False, True])
@pytest.mark.parametrize(
    ("update", "order"), [(START_FIRST, ["start web", "stop web"]), (STOP_FIRST, ["stop web", "start web"])]
)
def test_application_moves_before_its_database_stops(has_needs, update, order):
    site = Site(has_needs=has_needs, web={"update": update})
    site.drain(1)
    assert node_view(site.view, site.view.nodes.get("node1"), leader="").awaited_moves == ("shop_web",)
    site.until(lambda: "start web" in site.log)
    site.new_leader()
    site.rounds(5)
    assert "stop db" not in site.log, "without a health check, the application may still be connecting"
    site.finish()
    assert site.log == [*order, "stop db"]


def test_order_passes_through_a_service_that_cannot_move():
    site = Site(web={"needs": ["api"]}, others=[("api", a_spec("api", placement=HERE), needing("db"))])
    site.drain(1)
    site.finish()
    assert site.log[:2] == ["start web", "stop web"]


@pytest.mark.parametrize(
    "web",
    [
        {"web_spec": a_spec("web", placement=HERE)},
        {"web_spec": with_volume("web")},
        {"web": {"mode": ServiceMode.GLOBAL}},
        {"web_spec": a_spec("web", reservations=Resources(nano_cpus=2 * 10**9))},
    ],
    ids=["constraint", "volume", "global", "no-room"],
)
def test_database_does_not_wait_for_a_dependent_that_cannot_move(web):
    site = Site(has_needs=True, **web)
    site.shrink(2)
    site.drain(1)
    assert not any(map(is_live, site.view.tasks_of_node("node1")))


@pytest.mark.parametrize("restart", [NO_WAIT, RestartPolicy(delay_ns=0, max_attempts=1)])
@pytest.mark.parametrize("update", [START_FIRST, STOP_FIRST])
def test_drain_ends_if_the_replacement_keeps_failing(update, restart):
    site = Site(has_needs=True, web={"update": update}, web_spec=a_spec("web", restart=restart))
    site.is_web_broken = True
    site.drain(1)
    site.rounds(30, SECOND)
    assert site.is_drained()


def test_drain_ends_at_the_deadline_if_the_replacement_never_gets_ready():
    site = Site(web={"update": replace(STOP_FIRST, progress_deadline_ns=MINUTE)})
    site.is_web_broken = site.hangs = True
    site.drain(1)
    site.rounds(11, 5 * SECOND)
    assert site.log == ["stop web"]
    site.rounds(2, 5 * SECOND)
    assert site.is_drained()


@pytest.mark.parametrize("hangs", [False, True])
def test_forced_drain_does_not_wait_for_a_replacement_that_lacks_the_database(hangs):
    site = Site(has_needs=True)
    site.hangs = hangs
    site.submit(UpdateNode(id="node1", availability=Availability.DRAIN, forces_drain=True, principal=TEST_USER))
    site.rounds(10, 10 * SECOND)
    assert site.log == ["stop db", "stop web"]


def test_written_start_first_keeps_the_old_task_without_the_database():
    site = Site(web={"drain_start_first": True})
    site.is_web_broken = True
    site.drain(1)
    site.rounds(30, SECOND)
    assert site.log == ["stop db"]


def test_cancelled_drain_has_not_stopped_the_database():
    site = Site(has_needs=True)
    site.drain(1)
    site.round()
    site.drain(1, Availability.ACTIVE)
    site.settle()
    assert "stop db" not in site.log
    assert not site.view.tasks_with_held_eviction()


def test_worker_moves_ahead_of_a_database_that_stays_down():
    site = Site(web={"update": STOP_FIRST, "stops_before": ("db",)})
    site.drain(1)
    site.finish()
    assert site.log == ["stop web", "start web", "stop db"]


def test_service_between_a_worker_and_its_database_does_not_wait_for_the_worker():
    worker = ("worker", a_spec("worker"), needing("web", stops_before=("db",)))
    site = Site(db_spec=a_spec("db"), others=[worker])
    site.drain(1)
    site.finish()
    assert site.log[:4] == ["start web", "stop web", "stop worker", "stop db"]


def test_stacks_that_need_each_other_do_not_wait_for_each_other():
    site = Site(has_needs=True, db_spec=a_spec("db"), web={"update": STOP_FIRST})
    site.put(replace(site.view.stacks.get("platform"), needs=("shop",)))
    site.drain(1)
    site.finish(limit=3)


@pytest.mark.parametrize(
    ("spec", "is_database"),
    [
        (with_volume("custom", POSTGRES), True),
        (with_volume("rabbitmq", "/var/lib/rabbitmq"), True),
        (with_volume("wiki", "/pages"), False),
        (a_spec("redis", placement=HERE), False),
    ],
)
def test_drain_asks_for_a_database_but_not_for_other_services_that_stay(spec, is_database):
    cluster = ToyCluster()
    cluster.run(spec)
    cluster.settle()
    assert stopped_databases(cluster.view, "node1") == ("shop_web.1",) * is_database


@pytest.mark.parametrize("has_needs", [False, True])
def test_drain_asks_for_data_that_others_depend_on_only_while_its_node_is_up(has_needs):
    site = Site(has_needs=has_needs)
    assert stopped_databases(site.view, "node1") == (f"{site.db}.1",)
    site.crash(1)
    assert stopped_databases(site.view, "node1") == ()
