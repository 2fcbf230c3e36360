"""What a kept anonymous volume may change about updates and drains, and what a user's keys decide."""

import pytest
from msgspec.structs import replace

from stackd.api.control.service import UpdateRequest
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ReportTasks
from stackd.engine.slots.replacement_order import Outgoing, replacement_order
from stackd.engine.state.images.image_pins import describe_data
from stackd.engine.state.values.data_identity import DataMount
from stackd.engine.state.values.layers import DataFolder
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name
from stackd.engine.update.rollout import failure_action_yields
from stackd.manager.control.service_update import changed_settings
from stackd.manager.views.volumes.drain_stops import drain_stops
from stackd.spec.deploy import with_written_keys
from stackd.spec.stack import ContainerSpec, FailureAction, ServiceSettings, TaskSpec, UpdateConfig, UpdateOrder, WhenLost
from stackd.spec.stack.service import LogsAndCaches, UnlessData
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource, app
from tests.unit.engine.volumes.task_data_support import COMPOSE, NAMED, DataCluster, on_host

POSTGRES = "/var/lib/postgresql/data"
DEFAULTS = ServiceSettings(update=UpdateConfig(order=UpdateOrder.START_FIRST, failure_action=FailureAction.ROLLBACK))
WRITTEN = with_written_keys(DEFAULTS)
RESTARTING = replace(DEFAULTS, has_compose_restart=True)


class Replica(DataCluster):
    """One running replica, whose node keeps an anonymous volume at `target`, if that is given."""

    def __init__(self, target, settings=DEFAULTS, *, image="app:1", mounts=(), nodes=2, **fields):
        super().__init__(nodes)
        self.spec = TaskSpec(container=ContainerSpec(image=image, mounts=mounts), **fields)
        self.run(self.spec, settings)
        self.rounds(30, SECOND)
        (self.task,) = self.live()
        if target:
            self.find(data=(DataMount(name=kept_volume_name(self.task.service_id, "shop_web", 1, target), target=target),))

    def find(self, **fields):
        self.submit(ReportTasks(node_id=self.task.node_id, statuses=(replace(self.view.status_of(self.task.id), **fields),)))

    def starts_first(self):
        return replacement_order(self.view, self.service(), self.spec, outgoing=Outgoing([self.task], 1)).starts_first

    def rolls_back(self):
        return not failure_action_yields(self.view, self.service())

    def stops(self):
        return drain_stops(self.view, self.task.node_id)


@pytest.mark.parametrize(
    ("target", "settings", "holds"),
    [
        ("/www", WRITTEN, True),
        ("/www", DEFAULTS, False),
        ("/www", replace(WRITTEN, unless_data=tuple(UnlessData)), False),
        (POSTGRES, DEFAULTS, False),
        ("", DEFAULTS, True),
    ],
)
def test_written_order_and_failure_action_win_over_a_kept_volume(target, settings, holds):
    replica = Replica(target, settings)
    assert (replica.starts_first(), replica.rolls_back()) == (holds, holds)


def test_written_failure_action_wins_for_a_database_as_it_does_in_a_named_volume():
    assert Replica(POSTGRES, WRITTEN).rolls_back()
    assert Replica("", WRITTEN, mounts=(NAMED,)).rolls_back()


def test_two_servers_never_share_a_database_or_a_named_volume():
    assert not Replica(POSTGRES, WRITTEN).starts_first()
    assert not Replica(POSTGRES, WRITTEN, **COMPOSE).starts_first()
    assert not Replica("", WRITTEN, mounts=(NAMED,)).starts_first()


@pytest.mark.parametrize(
    ("keys", "written"),
    [
        ("x-stackd: {route: {host: shop.example.org, port: 80}}", ()),
        ("deploy: {update_config: {order: start-first}}", (UnlessData.UPDATE_ORDER,)),
        ("deploy: {update_config: {failure_action: rollback}}", (UnlessData.FAILURE_ACTION,)),
    ],
)
def test_deployment_tells_written_keys_from_defaults(keys, written):
    async def story(manager):
        source = await PlannedSource(manager).add()
        source.commit({"shop.yaml": app("app:1", keys)})
        await source.sync()
        settings = manager.service().settings
        assert (settings.update.failure_action, settings.despite_data) == (FailureAction.ROLLBACK, written)

    play(story)


def test_order_from_the_command_line_is_written_but_makes_no_default_so():
    before = ServiceSettings(update=UpdateConfig(failure_action=FailureAction.ROLLBACK))
    after = changed_settings(before, UpdateRequest(name="shop_web", order="start-first"))
    assert after.despite_data == (UnlessData.UPDATE_ORDER,)


@pytest.mark.parametrize(
    ("settings", "fields", "is_data"),
    [(RESTARTING, {}, False), (RESTARTING, COMPOSE, True), (replace(RESTARTING, logs_and_caches=LogsAndCaches.DATA), {}, True)],
)
def test_cache_server_starts_empty_elsewhere_unless_its_volume_is_data(settings, fields, is_data):
    replica = Replica("/data", settings, image="redis:7", **fields)
    assert bool(replica.stops()) is is_data
    replica.lose_home()
    assert bool(replica.nodes_in_use()) is not is_data


def test_drain_names_the_volume_that_would_stop_a_task_and_the_ways_out():
    (stop,) = Replica("/www").stops()
    assert (stop.task, stop.data) == ("shop_web.1", "the anonymous volume at /www")
    assert f"`stackd volume move {stop.volume} --to host" in stop.choices[0]
    assert "disposable: [/www]" in stop.choices[1]


def test_drain_names_a_database_in_a_container():
    replica = Replica("")
    replica.find(outside_data=(DataFolder(path="/app", has_database=True, database="/app/shop.db"),))
    assert [stop.data for stop in replica.stops()] == ["the database /app/shop.db in its container"]


@pytest.mark.parametrize(
    "fields",
    [
        {"nodes": 1},
        {"placement": on_host(1)},
        {"mounts": (NAMED,)},
        {"settings": replace(DEFAULTS, disposable_paths=("/www",))},
        {"settings": replace(DEFAULTS, when_lost=WhenLost.EMPTY)},
    ],
    ids=["only node", "constraint", "named volume", "disposable", "may start empty"],
)
def test_drain_asks_nothing_if_the_volume_is_not_what_stops_the_task(fields):
    assert not Replica("/www", **fields).stops()


@pytest.mark.parametrize(
    ("target", "pins"),
    [("/app/staticfiles", False), ("/app/static/", False), ("/rails/public/assets", False), ("/app/statistics", True)],
)
def test_volume_for_static_files_pins_no_tag(target, pins):
    spec = TaskSpec(container=ContainerSpec(image="app:latest", mounts=(replace(NAMED, target=target),)))
    assert bool(describe_data(DataCluster(1).view, None, ServiceSettings(), spec)) is pins
