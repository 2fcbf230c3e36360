"""If a database and its dependent both stop, the dependent goes first, and never stays down for good (design/releases)."""

import pytest
from msgspec.structs import replace

from stackd.base.time import MINUTE, SECOND
from stackd.engine.admit.inputs import ForceUpdate, UpdateNode
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.spec.stack import Dependency, FailureAction, Port, PublishMode, ServiceMode, UpdateConfig, UpdateOrder
from tests.support.builders.dependencies import COMPLETED, HEALTHY, JOB, STARTED, a_job_spec
from tests.support.builders.engine import BAD, ENDING, FLAPPING, QUICK, TEST_USER, ToyCluster, a_spec, on, settings

pytestmark = pytest.mark.slow

DB, WORKER = "shop_db", "shop_worker"


class Shop(ToyCluster):
    """A database and a worker, whose tasks stop only while it `may_stop`. `log` has each start, and each signal to stop."""

    def __init__(self, nodes=1, *, condition=STARTED, has_migration=False, worker=None, db=None, worker_spec=None):
        super().__init__(nodes)
        self.log = []
        self.may_stop = True
        self.worker_spec = worker_spec or {}
        self._has_migration = has_migration
        self._condition = condition
        needs = Dependency(service="migrate", condition=COMPLETED) if has_migration else self._on_db()
        self._worker = settings(**{"depends_on": (needs,), "stops_before": ("db",), **(worker or {})})
        self._db = settings(**(db or {}))
        self.release("db1", "worker1")
        self.settle()
        self.log.clear()

    def _on_db(self):
        return Dependency(service="db", condition=self._condition)

    def release(self, db, worker, *, migration=ENDING, db_spec=None):
        services = [
            ("db", a_spec(db, **(db_spec or {})), self._db),
            ("worker", a_spec(worker, **self.worker_spec), self._worker),
        ]
        if self._has_migration:
            services.append(("migrate", a_job_spec(worker, migration), replace(JOB, depends_on=(self._on_db(),))))
        assert self.deploy(*services).changed

    def _operate(self, task):
        report, image = super()._operate(task), self._image(task)
        if report is None or task.iteration:
            return report
        if report.state is TaskState.SHUTDOWN and self.state(task) is TaskState.RUNNING:
            if image.startswith("worker") and not self.may_stop:
                return None
            self.log.append(f"stop {image}")
        elif report.state is TaskState.RUNNING:
            self.log.append(f"start {image}")
        return report

    def assert_db_waits(self):
        self.rounds(20)
        assert [self.state(task) for task in self.live(DB) if task.desired is TaskState.RUNNING] == [TaskState.RUNNING]
        assert (self.log, [self.state(task) for task in self.live(WORKER)].count(TaskState.RUNNING)) == ([], 0)
        self.may_stop = True


IN_ORDER = ["stop worker1", "stop db1", "start db2", "start worker2"]


@pytest.mark.parametrize("has_migration", [False, True])
@pytest.mark.parametrize("condition", [STARTED, HEALTHY])
def test_release_of_both_stops_the_worker_first_and_starts_it_last(condition, has_migration):
    shop = Shop(condition=condition, has_migration=has_migration)
    shop.may_stop = False
    shop.release("db2", "worker2")
    shop.assert_db_waits()
    assert "waiting for shop_worker to stop first" in shop.health(DB).message
    shop.settle()
    assert shop.log == IN_ORDER


@pytest.mark.parametrize("rounds", range(14))
def test_new_leader_keeps_the_order(rounds):
    shop = Shop(condition=HEALTHY, has_migration=True)
    shop.release("db2", "worker2")
    shop.rounds(rounds)
    shop.restore()
    shop.new_leader()
    shop.settle()
    assert shop.log == IN_ORDER


@pytest.mark.parametrize(
    "options",
    [
        {"worker": {"replicas": 3}},
        {"worker": {"mode": ServiceMode.GLOBAL}},
        {"worker_spec": {"ports": (Port(target=80, published=80, mode=PublishMode.HOST),)}},
    ],
)
def test_all_replicas_stop_first_and_the_old_version_does_not_return(options):
    shop = Shop(2 if "worker" in options else 1, **options)
    shop.release("db2", "worker2")
    shop.settle()
    assert list(dict.fromkeys(shop.log)) == IN_ORDER
    assert shop.log.index("stop db1") == shop.log.count("stop worker1")


@pytest.mark.parametrize(
    ("images", "log"),
    [(("db2", "worker1"), ["stop db1", "start db2"]), (("db1", "worker2"), ["stop worker1", "start worker2"])],
)
def test_release_of_one_leaves_the_other_alone(images, log):
    shop = Shop()
    shop.release(*images)
    shop.settle()
    assert shop.log == log


@pytest.mark.parametrize(("image", "log"), [("db2", ["stop worker1", "start db2", "stop db1", "start worker2"]), (BAD, [])])
def test_start_first_database_is_prepared_before_the_worker_stops(image, log):
    shop = Shop(db={"update": replace(QUICK, order=UpdateOrder.START_FIRST)})
    shop.release(image, "worker2")
    shop.rounds(20)
    assert shop.log == log


def test_release_while_the_nodes_reconnect_keeps_the_order():
    shop = Shop()
    shop.restore()
    shop.release("db2", "worker2")
    shop.new_leader()
    shop.settle()
    assert shop.log == IN_ORDER


def test_without_the_key_the_database_does_not_wait():
    shop = Shop(worker={"stops_before": ()})
    shop.may_stop = False
    shop.release("db2", "worker2")
    shop.rounds(10)
    assert shop.images(DB) == ["db2"]


@pytest.mark.parametrize("has_migration", [False, True])
def test_worker_runs_on_if_the_database_cannot_be_prepared(has_migration):
    shop = Shop(condition=HEALTHY if has_migration else STARTED, has_migration=has_migration)
    shop.release(BAD, "worker2")
    shop.rounds(30)
    assert (shop.log, shop.health(WORKER).health) == ([], "failed")
    shop.release("db2", "worker2")
    shop.settle()
    assert shop.log == IN_ORDER


@pytest.mark.parametrize("condition", [STARTED, HEALTHY])
def test_worker_restarts_at_once_if_the_new_database_fails_and_can_still_be_released(condition):
    shop = Shop(condition=condition, db={"update": UpdateConfig(monitor_ns=SECOND)})
    shop.release(FLAPPING, "worker2")
    shop.rounds(20)
    assert shop.images(WORKER) == ["worker1"]
    shop.release("db3", "worker3")
    shop.settle()
    assert (shop.images(DB), shop.images(WORKER)) == (["db3"], ["worker3"])


def test_stuck_database_blocks_no_later_release_of_the_worker():
    shop = Shop()
    shop.release(BAD, "worker2")
    shop.rounds(10)
    shop.release(BAD, "worker3")
    shop.until(lambda: shop.images(WORKER) == ["worker3"])


def test_worker_returns_after_the_database_has_rolled_back():
    update = UpdateConfig(monitor_ns=SECOND, failure_action=FailureAction.ROLLBACK)
    shop = Shop(condition=HEALTHY, db={"update": update})
    shop.release(FLAPPING, "worker2")
    shop.rounds(40)
    assert [entry for entry in shop.log if FLAPPING not in entry] == ["stop worker1", "stop db1", "start db1", "start worker1"]


@pytest.mark.parametrize("failing", [{"migration": FLAPPING, "worker": "worker2"}, {"worker": BAD}])
def test_worker_restarts_at_once_if_the_migration_or_its_own_update_fails(failing):
    shop = Shop(condition=HEALTHY, has_migration=True)
    shop.release("db2", **failing)
    shop.rounds(40)
    assert shop.log == ["stop worker1", "stop db1", "start db2", "start worker1"]


def test_old_worker_runs_during_a_long_migration():
    shop = Shop(condition=HEALTHY, has_migration=True)
    shop.release("db2", "worker2", migration="slow")
    shop.rounds(45, SECOND)
    assert shop.images(WORKER) == ["worker1"]
    shop.report(shop.running("shop_migrate")[0], TaskState.COMPLETE)
    shop.settle()
    assert shop.images(WORKER) == ["worker2"]


def test_crashing_worker_does_not_hold_up_the_release_that_repairs_it():
    shop = Shop(worker={"update": UpdateConfig(monitor_ns=SECOND)})
    shop.release("db1", FLAPPING)
    shop.rounds(20)
    shop.release("db2", "worker3")
    shop.settle()
    assert (shop.images(DB), shop.images(WORKER)) == (["db2"], ["worker3"])


def test_database_stops_waiting_for_a_worker_that_never_stops_and_keeps_its_deadline():
    shop = Shop(db={"update": replace(QUICK, progress_deadline_ns=15 * SECOND)})
    shop.may_stop = False
    shop.release("db2", "worker2")
    shop.rounds(35, SECOND)
    assert shop.images(DB) == ["db1"]
    shop.rounds(20, SECOND)
    assert shop.images(DB) == ["db2"]


def test_database_that_needs_a_port_of_the_old_worker_gets_it():
    ports = {"ports": (Port(target=80, published=80, mode=PublishMode.HOST),)}
    shop = Shop(worker_spec=ports)
    shop.worker_spec = {}
    shop.release("db2", "worker2", db_spec=ports)
    shop.settle()
    assert (shop.images(DB), shop.images(WORKER)) == (["db2"], ["worker2"])


def test_release_that_is_undone_while_the_worker_stops_brings_it_back():
    shop = Shop()
    shop.may_stop = False
    shop.release("db2", "worker2")
    shop.rounds(10)
    shop.release("db1", "worker1")
    shop.may_stop = True
    shop.settle(limit=50)
    assert shop.log == ["stop worker1", "start worker1"]


def test_restart_stops_the_worker_first():
    shop = Shop()
    shop.may_stop = False
    shop.submit(*(ForceUpdate(name=name, principal=TEST_USER) for name in (WORKER, DB)))
    shop.assert_db_waits()
    shop.settle()
    assert shop.log == ["stop worker1", "stop db1", "start db1", "start worker1"]


def test_drain_stops_the_worker_first_and_starts_it_when_the_database_has_stopped():
    shop = Shop()
    shop.join(2)
    shop.may_stop = False
    shop.drain(1)
    shop.assert_db_waits()
    shop.settle()
    assert shop.log[:2] == ["stop worker1", "stop db1"]
    assert {task.node_id for task in (*shop.running(DB), *shop.running(WORKER))} == {"node2"}


def test_forced_drain_waits_for_nobody():
    shop = Shop()
    shop.may_stop = False
    shop.submit(UpdateNode(id="node1", availability=Availability.DRAIN, forces_drain=True, principal=TEST_USER))
    shop.rounds(3)
    assert shop.log == ["stop db1"]


def test_drain_of_the_database_alone_leaves_the_worker_running():
    shop = Shop(2, worker_spec={"placement": on("node.hostname==host2")})
    assert shop.running(DB)[0].node_id == "node1"
    shop.drain(1)
    shop.rounds(20)
    assert shop.log == ["stop db1", "start db1"]


def test_database_stops_waiting_for_a_worker_on_a_lost_node():
    shop = Shop(2, worker_spec={"placement": on("node.hostname==host2")})
    shop.may_stop = False
    shop.release("db2", "worker2", db_spec={"placement": on("node.hostname==host1")})
    shop.assert_db_waits()
    shop.crash(2)
    shop.rounds(10)
    assert shop.images(DB) == ["db2"]


@pytest.mark.parametrize("waited", [0, MINUTE])
def test_removal_stops_the_worker_first(waited):
    shop = Shop(condition=HEALTHY, has_migration=True)
    shop.may_stop = False
    shop.deploy(("other", a_spec("other"), settings()))
    shop.rounds(10)
    assert shop.log == ["start other"]
    shop.may_stop = not waited
    shop.round(waited)
    shop.rounds(10)
    assert shop.log[1:] == (["stop db1"] if waited else ["stop worker1", "stop db1"])
