"""The ways in which the owner of one server meets each kind of problem, and gets rid of it by its hint."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from stackd.engine.state.status import ListeningSocket
from tests.explore.hints.server import BUILT_PROGRAM
from tests.support.simulator.host import ImageBehaviour


class Story(NamedTuple):
    kind: str
    tell: Callable
    needs_git: bool


STORIES = []

WEB = {"image": "web:1"}
NEWER = {"image": "web:2"}
DATA = {"volumes": ["data:/srv"]}
ONCE = {"restart_policy": {"condition": "none"}}
JOB = {"image": "job:exits-0-after-1s", "deploy": {"mode": "replicated-job", **ONCE}}
NIGHTLY = {"schedule": "0 3 * * *"}
NIGHTLY_JOB = JOB | {"x-stackd": {"run": NIGHTLY}}
BACKED_UP = WEB | DATA | {"x-stackd": {"backup": NIGHTLY}}
AFTER_JOB = {"depends_on": {"job": {"condition": "service_completed_successfully"}}}
AFTER_WEB = {"depends_on": {"web": {"condition": "service_healthy"}}}
CHECKED = {"healthcheck": {"test": ["CMD", "true"]}}


def story(kind, *, needs_git=False):
    """Register a function of a `Server` and the kind of problem that it must end."""

    def register(tell):
        STORIES.append(Story(kind, tell, needs_git))
        return tell

    return register


async def _fail_release(server, kind, keys):
    """Return the problem of a release that has failed for a reason which is gone now."""
    await server.deploy(web=WEB | keys)
    server.obstruct("web:2")
    await server.deploy(web=NEWER | keys)
    problem = await server.meet(kind)
    server.obstructed.clear()
    return problem


# Services


@story("stopped")
async def start_a_stopped_stack(server, kind):
    await server.deploy(web=WEB)
    await server.type("stop shop")
    await server.follow(await server.meet(kind), "start")


@story("paused")
async def roll_back_a_database(server, kind):
    await server.follow(await _fail_release(server, kind, DATA), "rollback")
    assert server.images("shop_web") == ["web:1"]


@story("paused")
async def retry_a_database(server, kind):
    await server.follow(await _fail_release(server, kind, DATA), "--retry")
    assert server.images("shop_web") == ["web:2"]


@story("rolled-back")
async def fix_a_failed_release(server, kind):
    await server.deploy(web=WEB)
    await server.deploy(web={"image": "web:exits-1-after-1s", "x-stackd": {"on_failure": "keep"}})
    await server.edit(await server.meet(kind), "deploy a version that works", web=NEWER)


@story("revert-failed")
async def fix_a_release_whose_predecessor_no_longer_starts(server, kind):
    await server.deploy(web=WEB, worker={"image": "worker:1"})
    server.obstructed.add("web:1")
    await server.deploy(web=NEWER, worker={"image": "worker:exits-1-after-1s"} | AFTER_WEB)
    await server.edit(await server.meet(kind), "deploy a fix", web=NEWER, worker={"image": "worker:2"})


@story("failing")
async def roll_back_a_release_that_crashes_later(server, kind):
    await server.deploy(web=WEB)
    await server.deploy(web=NEWER)
    server.obstruct("web:2")
    await server.follow(await server.meet(kind), "rollback")


@story("given-up")
async def restart_a_service_without_restarts(server, kind):
    await server.deploy(web=WEB | {"deploy": ONCE})
    server.obstruct("web:1")
    server.obstructed.clear()
    await server.follow(await server.meet(kind), "--force")
    assert await server.problems() == []


@story("given-up")
async def retry_the_first_migration(server, kind):
    server.obstruct(JOB["image"])
    await server.deploy(web=WEB | AFTER_JOB, job=JOB)
    server.obstructed.clear()
    await server.follow(await server.meet(kind), "--retry")
    assert server.images("shop_web") == ["web:1"]


@story("turn")
async def fix_a_dependency(server, kind):
    await server.deploy(web=WEB | AFTER_JOB, job=JOB | {"image": "job:exits-1-after-1s"})
    await server.edit(await server.meet(kind), "fix the service that it depends on", web=WEB | AFTER_JOB, job=JOB)


@story("waiting")
async def add_a_missing_label(server, kind):
    await server.deploy(web=WEB | {"deploy": {"placement": {"constraints": ["node.labels.disk == ssd"]}}})
    await server.follow(await server.meet(kind), "--label-add")


@story("waiting")
async def activate_the_drained_server(server, kind):
    await server.deploy(web=WEB)
    await server.set_drained(0, True)
    await server.follow(await server.meet(kind), "--availability")


@story("failing")
async def correct_a_tag(server, kind):
    await server.deploy(web={"image": "web:missing"})
    await server.edit(await server.meet(kind), "correct the image's name or tag", web=WEB)


@story("by-hand", needs_git=True)
async def undo_a_manual_change(server, kind):
    await server.deploy(web=WEB)
    await server.type("service scale shop_web=2 --override")
    await server.follow(await server.meet(kind), "sync")


# Routes


def _routed(server, port):
    server.behaviours["web:1"] = ImageBehaviour(sockets=(ListeningSocket(port=8000, address="0.0.0.0"),))
    return WEB | {"x-stackd": {"route": {"host": "shop.test", "port": port, "tls": "off"}}}


@story("name")
async def make_the_server_an_entry_node(server, kind):
    await server.type(f"node update --entry off {server.host.hostname}")
    await server.deploy(web=_routed(server, 8000))
    await server.follow(await server.meet(kind), "--entry")


@story("port")
async def correct_the_port_of_a_route(server, kind):
    await server.deploy(web=_routed(server, 80))
    await server.edit(await server.meet(kind), "correct the route's port", web=_routed(server, 8000))


@story("unavailable")
async def discard_a_change_to_a_wrong_port(server, kind):
    await server.deploy(web=_routed(server, 8000) | DATA)
    web = _routed(server, 80) | DATA
    web["x-stackd"] |= {"on_failure": "keep", "update": {"progress_deadline": "20s"}}
    await server.deploy(web=web)
    await server.follow(await server.meet(kind), "rollback")


@story("release-errors")
async def roll_back_a_release_that_answers_with_errors(server, kind):
    web = _routed(server, 8000)
    await server.type(f"node update --entry on {server.host.hostname}")
    await server.deploy(web=web)
    server.count_responses("shop.test", good=20)
    await asyncio.sleep(30)
    deployment = asyncio.create_task(server.deploy(web=web | NEWER))
    await asyncio.sleep(10)
    server.count_responses("shop.test", errors=20)
    await deployment
    await server.follow(await server.meet(kind), "rollback")
    assert server.images("shop_web") == ["web:1"]


@story("canary")
async def continue_after_a_canary(server, kind):
    web = _routed(server, 8000)
    web["x-stackd"]["update"] = {"canary": {"time": "5s", "then": "wait"}}
    await server.deploy(web=web)
    await server.deploy(web=web | NEWER)
    await server.follow(await server.meet(kind), "resume")


# Sources


@story("unbound-node", needs_git=True)
async def bind_the_server_to_its_entry(server, kind):
    await server.declare(f"nodes: {{{server.host.hostname}: {{labels: {{disk: ssd}}}}}}")
    await server.follow(await server.meet(kind), "--bind")


@story("drift", needs_git=True)
async def return_to_the_cluster_file(server, kind):
    await bind_the_server_to_its_entry(server, "unbound-node")
    await server.update_node(0, labels=(("disk", "hdd"),))
    await server.follow(await server.meet(kind), "sync")


@story("held", needs_git=True)
async def retry_a_reverted_commit(server, kind):
    await server.follow(await _fail_release(server, kind, {}), "--retry")
    assert server.images("shop_web") == ["web:2"]


@story("stack-held", needs_git=True)
async def undo_a_rollback(server, kind):
    await server.deploy(web=WEB)
    await server.deploy(web=NEWER)
    await server.type("rollback shop --yes")
    await server.deploy(web=NEWER)
    await server.follow(await server.meet(kind), "--retry")
    assert server.images("shop_web") == ["web:2"]


@story("suspended", needs_git=True)
async def resume_a_source(server, kind):
    await server.deploy(web=WEB)
    await server.type("source suspend main")
    await server.follow(await server.meet(kind), "resume")


@story("source", needs_git=True)
async def correct_a_typo(server, kind):
    await server.deploy(web=WEB)
    await server.deploy(web={"imgae": "web:2"})
    await server.edit(await server.meet(kind), "fix the error in shop/stack.yaml", web=NEWER)


@story("approval", needs_git=True)
async def approve_a_commit(server, kind):
    await server.deploy({"approval": "manual"}, web=WEB)
    await server.follow(await server.meet(kind), "approve")


@story("window", needs_git=True)
async def deploy_outside_the_window(server, kind):
    await server.deploy({"windows": [{"from": "11:00", "to": "12:00"}]}, web=WEB)
    await server.follow(await server.meet(kind), "approve")


@story("promotion", needs_git=True)
async def promote_early(server, kind):
    await server.deploy(web=WEB)
    await server.type(f"source add live --detach --git {server.repository} --suffix -live --after main --after-time 1h")
    await server.follow(await server.meet(kind), "approve")


@story("image", needs_git=True)
async def deploy_an_image_that_only_the_server_has(server, kind):
    await server.deploy(web=WEB)
    server.unpublished.add("web:2")
    await server.deploy(web=NEWER)
    await server.follow(await server.meet(kind), "approve")
    assert server.images("shop_web") == ["web:2"]


@story("held-back", needs_git=True)
async def approve_a_removal(server, kind):
    await server.deploy(web=WEB)
    server.push({"README.md": "Closed."})
    await server.follow(await server.meet(kind), "--approve-prune")


@story("build", needs_git=True)
async def choose_a_builder(server, kind):
    await server.deploy({"build": True}, web={"build": "."})
    await server.follow(await server.meet(kind), "--builder")
    assert server.images("shop_web")


@story("build-failed", needs_git=True)
async def retry_a_build(server, kind):
    server.obstruct(BUILT_PROGRAM)
    await server.deploy({"build": True}, web={"build": "."})
    await server.type(f"source update main --builder {server.host.hostname}")
    problem = await server.meet(kind)
    server.obstructed.clear()
    await server.follow(problem, "--retry")
    assert server.images("shop_web")


# Jobs


@story("run-failed")
async def repeat_a_failed_run(server, kind):
    await server.deploy(job=NIGHTLY_JOB)
    server.obstruct(JOB["image"])
    await server.start("run", "shop_job")
    problem = await server.meet(kind)
    server.obstructed.clear()
    await server.follow(problem, "run")


@story("run-retried")
async def stop_a_run_that_keeps_failing(server, kind):
    deploy = {"mode": "replicated-job", "restart_policy": {"condition": "on-failure", "max_attempts": 100}}
    await server.deploy(job=NIGHTLY_JOB | {"image": "job:exits-1-after-1s", "deploy": deploy})
    await server.start("run", "shop_job")
    await server.follow(await server.meet(kind), "--stop")


@story("run-overlap")
async def stop_a_run_that_hangs(server, kind):
    await server.deploy(job=JOB | {"image": "job:hangs", "x-stackd": {"run": {"schedule": "* * * * *"}}})
    await server.follow(await server.meet(kind), "--stop")


@story("run-blocked")
async def stop_a_run_whose_dependency_fails(server, kind):
    job = NIGHTLY_JOB | AFTER_WEB
    await server.deploy(web={"image": "web:fails-at-start"} | CHECKED, job=job)
    await server.start("run", "shop_job")
    await server.follow(await server.meet(kind), "--stop")


@story("run-overdue")
async def stop_a_migration_that_hangs(server, kind):
    await server.deploy(web=WEB | AFTER_JOB, job=JOB)
    job = JOB | {"image": "job:hangs", "x-stackd": {"update": {"progress_deadline": "20s"}}}
    await server.deploy(web=NEWER | AFTER_JOB, job=job)
    await server.follow(await server.meet(kind), "--stop")


@story("schedule-paused")
async def resume_a_schedule(server, kind):
    await server.deploy(job=NIGHTLY_JOB)
    await server.type("service pause shop_job")
    await server.follow(await server.meet(kind), "resume")


@story("schedule-paused")
async def give_a_job_a_replica(server, kind):
    await server.deploy(job=NIGHTLY_JOB | {"deploy": {"mode": "replicated-job", "replicas": 0}})
    await server.follow(await server.meet(kind), "scale")


# Data


async def _back_up(server, extension=None):
    await server.add_backup_target()
    await server.deploy(extension=extension, web=BACKED_UP | CHECKED)
    server.host.volumes["shop_data"].rows = (1,)
    await server.type("volume backup shop_data")


async def _lose_volume(server):
    await _back_up(server)
    await server.set_powered(0, False)
    server.host.volumes.clear()
    await server.set_powered(0, True)
    return await server.meet("volume")


async def _meet_without_target(server, kind, *command):
    server.target.is_reachable = False
    await server.start(*command)
    problem = await server.meet(kind)
    server.target.is_reachable = True
    return problem


@story("backup")
async def repeat_a_failed_backup(server, kind):
    await _back_up(server)
    await server.follow(await _meet_without_target(server, kind, "volume", "backup", "shop_data"), "backup")


@story("rehearsal")
async def repeat_a_failed_drill(server, kind):
    await _back_up(server, {"rehearse": NIGHTLY})
    await server.follow(await _meet_without_target(server, kind, "rehearse", "shop"), "rehearse")


@story("volume")
async def restore_a_lost_volume(server, _kind):
    await server.follow(await _lose_volume(server), "restore")
    assert server.host.volumes["shop_data"].rows == (1,)


@story("backup-paused")
async def start_empty_and_resume_backups(server, kind):
    await server.follow(await _lose_volume(server), "rm")
    await server.follow(await server.meet(kind), "resume")
