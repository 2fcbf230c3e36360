"""A source's stack gets the keys that its `defaults` line has gained only with its next change."""

from msgspec.structs import replace

from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import PutSource, RaiseLevel, Rejected, UpdateCluster
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, Owner, Principal, PrincipalKind, SourceKind
from stackd.manager.deploy.staging import prepare
from stackd.manager.sources.deciding.stack_drafts import StackDrafts
from tests.support.builders.engine import ENDING
from tests.support.builders.spec import load
from tests.unit.engine.volumes.task_data_support import DataCluster
from tests.unit.manager.deploy.plan_support import KEY


class Upgraded(DataCluster):
    """A cluster whose source deployed a service with a log folder at an earlier feature level."""

    def __init__(self, level=8, **keys):
        super().__init__(level=level)
        self.submit(UpdateCluster(allow=("host",), principal=SYSTEM))
        self.submit(PutSource(source=Source(name="ops", kind=SourceKind.GIT, location="/ops"), principal=SYSTEM))
        self.commit(**keys)
        self.submit(RaiseLevel(level=FEATURE_LEVEL))

    def commit(self, image="v1", keys="", others=""):
        web = f"web: {{image: {image}, volumes: ['/srv/logs:/var/log/nginx'], {keys}}}"
        stack = replace(load(f"x-stackd: {{defaults: '1.2', executor: auto}}\nservices: {{{web}, {others}}}").spec, name="shop")
        prepared = {"shop": prepare([(stack, Owner(source="ops", file="shop.yaml"))], KEY)}
        drafted = StackDrafts(self.view, "ops", [stack], prepared, keeps_images=False, is_held=lambda _: False).changed
        (manifest,) = drafted.manifests
        specs = {row.digest: row.spec for row in drafted.specs}
        reply = self.deploy(
            *((service.name, specs[service.spec], service.settings) for service in manifest.services),
            source="ops",
            principal=Principal(kind=PrincipalKind.SOURCE, name="ops"),
            objects={"networks": manifest.networks},
        )
        assert not isinstance(reply, Rejected), reply
        self.rounds(15, SECOND)

    def keys(self):
        return self.service().settings.logs_and_caches, self.service().settings.members


def test_only_a_change_of_the_stack_brings_the_corrections_and_it_replaces_no_task():
    cluster = Upgraded()
    (task,) = cluster.running()
    cluster.commit()
    assert cluster.keys() == (None, None)
    assert cluster.service().settings.holds_connections is None
    for others in ("side: {image: side}", ""):
        cluster.commit(others=others)
        assert cluster.keys() == ("disposable", "with-data")
    assert cluster.service().settings.holds_connections
    assert [running.id for running in cluster.running()] == [task.id]


def test_a_stack_with_the_corrections_of_level_9_gets_the_later_ones_only_with_a_change():
    start_first = "deploy: {update_config: {order: start-first}}"
    cluster = Upgraded(level=9, keys=start_first)
    (task,) = cluster.running()
    cluster.commit(keys=start_first)
    assert cluster.keys() == ("disposable", "with-data")
    assert not cluster.service().settings.switches_at_once
    cluster.commit(keys=start_first, others="side: {image: side}")
    assert cluster.service().settings.switches_at_once
    assert [running.id for running in cluster.running()] == [task.id]


def test_writing_one_of_the_keys_is_a_change():
    cluster = Upgraded()
    cluster.commit(keys="x-stackd: {volumes: {logs_and_caches: disposable}}")
    assert cluster.keys() == ("disposable", "with-data")


def test_a_correction_runs_no_job_again():
    job = {"image": ENDING, "keys": "deploy: {mode: replicated-job}"}
    cluster = Upgraded(**job)
    (task,) = cluster.tasks()
    cluster.commit(**job, others="side: {image: side}")
    assert (cluster.keys(), cluster.tasks()) == (("disposable", None), [task])


def test_an_awaited_service_without_restarts_becomes_a_job_only_when_its_stack_changes(monkeypatch):
    awaits = "side: {image: side, depends_on: {web: {condition: service_completed_successfully}}}"
    stack = {"keys": "restart: 'no'", "others": awaits}
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("stackd.spec.resolve.stack.mode_of_single_run", lambda *_: None)
        cluster = Upgraded(**stack)
    (task,) = cluster.tasks()
    cluster.commit(**stack)
    assert cluster.tasks() == [task]
    cluster.commit(ENDING, **stack)
    (run,) = cluster.tasks()
    cluster.commit(ENDING, **stack)
    assert (run.iteration, cluster.tasks(), cluster.images("shop_side")) == (1, [run], ["side"])
