"""Tests that an unexpected exception for one object doesn't keep a controller from serving the others."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.api.control.cluster_settings import UPDATE_CLUSTER, ClusterRequest
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import MINUTE, SECOND
from stackd.engine.admit.inputs import JudgeCanary, RaiseLevel
from stackd.gitops.settings.file import read_settings
from stackd.manager.core.controller import Controller
from stackd.manager.core.faults import FaultLog
from stackd.manager.ingress.canary_judge import CanaryJudge
from stackd.manager.jobs import scheduler
from stackd.manager.notify import sender
from stackd.manager.volumes import backup_scheduler
from stackd.manager.volumes.backups import VolumeBackups
from stackd.spec.stack import ContainerSpec, Mount, MountType, TaskSpec, WhenLost
from stackd.spec.stack.canary import CanarySettings
from stackd.util.shielding import shielded
from tests.support.builders.engine import settings
from tests.support.builders.jobs import scheduled
from tests.support.builders.live_manager import ANN, at_once, play
from tests.support.simulator.loop import VirtualClock, run
from tests.support.simulator.stacks import a_service, a_stack
from tests.unit.manager.notify.sender_support import lose_node, play_with_targets
from tests.unit.manager.usage.monitor_support import Leader as UsageLeader
from tests.unit.manager.usage.monitor_support import Node as UsageNode
from tests.unit.manager.volumes.auto_restore_support import FlakyBackups
from tests.unit.manager.volumes.auto_restore_support import a_cluster as a_cluster_to_restore
from tests.unit.manager.volumes.backup_scheduler_support import a_service as a_scheduled_service


def break_for(monkeypatch, owner, name, is_affected):
    """Make a function raise for the arguments that `is_affected` selects."""
    function = getattr(owner, name)

    def sometimes(*arguments):
        if is_affected(*arguments):
            raise KeyError("injected")
        return function(*arguments)

    monkeypatch.setattr(owner, name, sometimes)


@asynccontextmanager
async def running(manager, controller):
    """Run a controller, and yield a function that returns the subjects of the manager's internal errors."""
    faults = manager.writer.faults
    task = asyncio.create_task(controller.run(faults=faults))
    yield lambda: [fault.work.subject for fault in faults.current(manager.view)]
    task.cancel()
    await asyncio.wait([task])


def a_shop(config, image="v1"):
    task = TaskSpec(container=ContainerSpec(image=image))
    return a_stack("shop", *(replace(a_service(name), task=task, settings=config) for name in ("bad", "good")))


def test_other_jobs_keep_their_schedules_and_the_failing_one_is_retried(monkeypatch):
    async def story(manager):
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await manager.apply(a_shop(scheduled()))
        break_for(monkeypatch, scheduler, "next_scheduled_time", lambda service: service.name == "shop_bad")
        async with running(manager, scheduler.JobScheduler(manager.writer).controller) as faults:
            await manager.until(lambda: manager.service("shop_good").runs.current is not None)
            assert faults() == ["shop_bad"]
            monkeypatch.undo()
            await manager.until(lambda: manager.service("shop_bad").runs.current is not None)
            await asyncio.sleep(1)
            assert faults() == []

    play(story)


def test_other_canaries_are_judged(monkeypatch):
    async def story(manager):
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        config = settings(2, canary=CanarySettings(time_ns=SECOND))
        await manager.apply(a_shop(config))
        await manager.settle()
        judge, judged = CanaryJudge(manager.writer), set()
        break_for(monkeypatch, judge, "_verdict", lambda service, *_: service.name == "shop_bad")
        break_for(monkeypatch, manager.writer, "submit_all", lambda inputs: judged.update(map(type, inputs)))
        await manager.apply(a_shop(config, "v2"))
        async with running(manager, judge.controller) as faults:
            await asyncio.sleep(10)
            assert (JudgeCanary in judged, faults()) == (True, ["shop_bad"])

    play(story)


def test_other_volumes_are_backed_up(monkeypatch):
    async def story(manager):
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        services = (a_scheduled_service(name, "* * * * *") for name in ("bad", "good"))
        await manager.apply(a_stack("shop", *services))
        await manager.settle()
        break_for(monkeypatch, backup_scheduler, "due_at", lambda copy, _settings: copy.name == "shop_bad")
        backups = VolumeBackups(lambda: manager.view, manager.writer.execute, manager.key, manager.logs.session)
        controller = backup_scheduler.VolumeBackupScheduler(manager.writer, backups, VirtualClock()).controller
        async with running(manager, controller) as faults:
            await asyncio.sleep(2 * MINUTE / SECOND)
            attempted = [copy.name for copy in manager.view.volumes.values() if copy.backup is not None]
            assert (attempted, faults()) == (["shop_good"], ["shop_bad"])

    play(story)


def test_other_lost_volumes_are_restored():
    cluster = a_cluster_to_restore()
    data = next(iter(cluster.view.volumes.values()))
    mounts = (Mount(type=MountType.VOLUME, source="a", target="/a"),)
    web = cluster.service()
    cluster.put(replace(data, name="a", holders=(replace(data.holders[0], service="shop_bad"),)))
    bad = ("bad", TaskSpec(container=ContainerSpec(image="v1", mounts=mounts)), settings(1, when_lost=WhenLost.RESTORE))
    cluster.deploy(bad, ("web", cluster.view.specs.get(web.spec).spec, web.settings))
    backups = FlakyBackups(cluster, a=KeyError("injected"))
    backups.run_as_new_leader()
    assert sorted(backups.restored) == ["data", "wal"]


def test_cluster_targets_are_notified_although_the_notifications_of_a_git_source_fail(monkeypatch):
    async def story(manager, repository, targets):
        repository.settings = read_settings(b"notify: [chat]")
        await repository.push("aaaa1111", shop="v1")
        await manager.calls.call(UPDATE_CLUSTER, ClusterRequest(notify=("phone",)), ANN)
        break_for(monkeypatch, sender, "topics_for_channel", lambda _view, channel, *_: channel == "main")
        await lose_node(manager)
        async with running(manager, targets.telling(manager).controller) as faults:
            await asyncio.sleep(120)
            assert ({address for address, _ in targets.received}, faults()) == ({"phone"}, ["main"])

    play_with_targets(story)


def test_request_for_an_approval_is_sent_although_its_plan_fails():
    async def plan(*_arguments, **_options):
        raise KeyError("injected")

    async def story(manager, repository, targets):
        repository.settings = read_settings(b"{notify: [chat], approval: manual}")
        await repository.push("aaaa1111", shop="v1")
        options = {"deliver": targets.deliver, "off_loop": at_once, "planner": SimpleNamespace(plan=plan)}
        controller = sender.NotificationSender(manager.writer, manager.key, VirtualClock(), **options).controller
        async with running(manager, controller) as faults:
            await asyncio.sleep(6)
            assert (targets.received, faults()) == ([("chat", "changes to shop are waiting for approval")], ["main"])

    play_with_targets(story)


def test_error_during_the_cleanup_for_one_object_does_not_swallow_the_controllers_cancellation():
    async def reconcile():
        with controller.isolated("serve it", "it"):
            try:
                await asyncio.sleep(60)
            finally:
                raise KeyError("injected")

    async def main():
        task = asyncio.create_task(controller.run(faults=FaultLog()))
        await asyncio.sleep(1)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await asyncio.wait_for(shielded(task), 5)

    controller = Controller("one", reconcile)
    run(main())


def test_usage_of_the_other_nodes_is_recorded(monkeypatch):
    leader = UsageLeader()
    monkeypatch.setattr(leader.monitor.controller, "_faults", FaultLog())
    break_for(monkeypatch, UsageNode, "ask", lambda node, *_: node.id == "node1")
    leader.poll()
    assert leader.metrics()["memory_bytes"] == 1000
