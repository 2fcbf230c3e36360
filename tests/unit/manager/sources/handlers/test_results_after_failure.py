"""A failure is reported once the updates that go on have ended, and says what each service runs."""

import asyncio

import pytest

from stackd.api.control.objects import CREATE_SECRET, FileRequest
from stackd.api.control.service import HISTORY, SERVICES, HistoryRequest, ListRequest
from stackd.client import _error
from stackd.manager.notify.pending import statuses_due, with_statuses
from stackd.notify.commit_status import Outcome
from tests.support.builders.live_manager import ANN
from tests.support.builders.team import CI
from tests.support.builders.whole_release import DATA, PAUSES, images, stack
from tests.unit.manager.notify.sender_support import Targets

pytestmark = pytest.mark.slow

SLOW = {"deploy": {"update_config": {"monitor": "40s"}}}
AFTER_API = {"depends_on": {"api": {"condition": "service_healthy"}}}
FINAL = (
    "still on the failed release 3: shop_api, shop_web; "
    "still on the failed release 3, which may have changed their volumes: shop_worker"
)


def shop(version, worker=None):
    """Return a stack whose web waits for the api, and whose worker can't return."""
    return stack(api=(f"api:{version}", SLOW), web=(f"web:{version}", AFTER_API), worker=(worker or f"worker:{version}", DATA))


async def fail(team, command, options="", *, pauses=False):
    """Deploy a broken worker, and return the command's error and how long it took."""
    await team.push(shop=shop(1))
    commit = await team.commit(shop=shop(2, "bad"))
    if command.startswith("wait") or pauses:
        await team.run("sync main")
    if pauses:
        await team.run("service pause shop_api", 0)
    began = asyncio.get_running_loop().time()
    output = await team.run(f"{command.format(commit)} {options}", 5)
    error = output.splitlines()[-1] if "json" in options else " ".join(output.partition("error[")[2].split())
    return error, asyncio.get_running_loop().time() - began


COMMANDS = ["sync main --wait", "sync main --wait --commit {}", "wait shop"]


@pytest.mark.parametrize("command", COMMANDS)
def test_command_waits_for_the_updates_that_go_on(tell, command):
    async def story(team):
        error, _ = await fail(team, command)
        assert images(team)["web"] == "web:2"
        assert f"{FINAL}; not running: shop_worker" in error
        assert "may yet change" not in error

    tell(story)


@pytest.mark.parametrize("command", COMMANDS)
def test_update_that_waits_for_a_person_is_named_at_once(tell, command):
    async def story(team):
        error, seconds = await fail(team, command, pauses=True)
        assert seconds < 20
        assert "may yet change: shop_api (is paused), shop_web (waits for shop_api)" in error

    tell(story)


def test_timeout_keeps_the_failure_and_names_the_updates_in_json(tell):
    async def story(team):
        line, _ = await fail(team, "sync main --wait --commit {}", "--timeout 10s -o json")
        error = _error("sync", 5, line)
        assert "still being updated: shop_api, shop_web" in error.message
        assert [(result.service, result.runs, result.update) for result in error.services] == [
            ("shop_api", "new", "proceeds"),
            ("shop_web", "previous", "proceeds"),
            ("shop_worker", "nothing", ""),
        ]

    tell(story)


@pytest.mark.parametrize("command", COMMANDS[:2])
def test_failure_with_nothing_left_does_not_wait_for_a_busy_neighbour(tell, command):
    async def story(team):
        busy = {"deploy": {"update_config": {"monitor": "10m"}}}
        await team.push(shop=stack({}, web="web:1"), blog=stack(web=("web:1", SLOW)))
        await team.push(blog=stack(web=("web:2", busy)))
        commit = await team.commit(shop=stack({}, web=("bad", PAUSES)))
        began = asyncio.get_running_loop().time()
        assert "blog_web" not in (await team.run(command.format(commit), 5)).partition("error[")[2]
        assert asyncio.get_running_loop().time() - began < 5

    tell(story)


def test_new_service_that_keeps_crashing_holds_up_no_failure(tell):
    async def story(team):
        nowhere = {"deploy": {"placement": {"constraints": ["node.labels.disk==true"]}}}
        commit = await team.commit(wiki=stack({}, web="bad", db=("db:1", nowhere)))
        began = asyncio.get_running_loop().time()
        assert "may yet change: wiki_db (waits for a node)" in " ".join((await team.wait(commit, 5)).split())
        assert asyncio.get_running_loop().time() - began < 5

    tell(story)


def test_other_stack_of_the_commit_is_awaited_but_hidden_from_a_limited_user(tell):
    async def story(team):
        commit = await team.commit(shop=stack(web=("bad", PAUSES)), blog=stack(web=("web:2", SLOW)))
        assert "on the new version: blog_web" in " ".join((await team.wait(commit, 5)).split())
        revision = (await team.calls.call(HISTORY, HistoryRequest(), ANN)).items[0]
        request = ListRequest(names=("shop_web", "blog_web"), revisions=(revision.id,))
        assert [result.service for result in (await team.calls.call(SERVICES, request, CI)).service_results] == ["shop_web"]
        assert "blog_web" not in await team.wait(commit, 5, "-o json", CI)

    tell(story, "revert_group: all")


def test_wait_follows_the_revert_of_a_release_in_progress(tell):
    async def story(team):
        await team.push(shop=stack(web=("web:1", SLOW), worker="worker:1"))
        await team.commit(shop=stack(web=("web:2", SLOW), worker="bad"))
        await team.run("sync main")
        await team.run("wait shop", 6)
        assert images(team) == {"web": "web:1", "worker": "worker:1"}

    tell(story)


def test_history_tells_of_the_failure_and_the_updates(tell):
    async def story(team):
        await team.push(shop=shop(1))
        await team.commit(shop=shop(2, "bad"))
        await team.run("sync main")
        await asyncio.sleep(10)
        revision = (await team.calls.call(HISTORY, HistoryRequest(), ANN)).items[0]
        assert revision.result == "failed"
        assert "still being updated: shop_api, shop_web" in revision.remains[0].message

    tell(story)


def test_commit_status_and_alert_say_what_runs_once_the_updates_have_ended(tell):
    async def story(team):
        await team.calls.call(CREATE_SECRET, FileRequest(name="chat", data=b"chat"), ANN)
        await team.push(shop=shop(1))
        commit = await team.commit(shop=shop(2, "bad"))
        await team.run("sync main")
        chat = Targets()
        posted = ()
        statuses = []
        for _ in range(20):
            await chat.telling(team.manager).reconcile()
            view = team.manager.view
            for status, record in statuses_due(view, view.sources["main"], posted, view.now):
                posted = with_statuses(posted, [record])
                if status.commit == commit:
                    statuses.append((status.outcome, images(team)["web"], status.description))
        early, final = chat.news
        assert "release 3 is failing" in early.effect
        assert "still being updated: shop_api, shop_web" in early.effect
        assert FINAL in final.effect
        assert [(outcome, web) for outcome, web, _ in statuses] == [(Outcome.ROLLING, "web:1"), (Outcome.FAILED, "web:2")]
        assert statuses[-1][2].startswith("on the new version: shop_api, shop_web; not running: shop_worker; shop_worker")

    tell(story, "notify: [chat]")


@pytest.mark.parametrize(("is_fixed", "code"), [(False, 6), (True, 0)])
def test_wait_during_a_revert_reports_a_fix_that_has_followed(tell, is_fixed, code):
    async def story(team):
        await team.push(shop=stack(api=("api:1", SLOW), web="web:1"))
        await team.commit(shop=stack(api=("api:2", SLOW), web="bad"))
        await team.run("sync main")
        while "(rollback" not in await team.run("history"):
            await asyncio.sleep(1)
        if is_fixed:
            await team.commit(shop=stack(api=("api:1", SLOW), web="web:3"))
            await team.run("sync main")
        await team.run("wait shop", code)

    tell(story)
