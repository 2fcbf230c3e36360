"""A release says what it has killed or undone, and an old task gets the longer grace period."""

import asyncio
import json

import pytest

from stackd.api.views.problems import NOTICES
from stackd.base.time import DAY
from stackd.manager.views.releases.notices import notice_problems
from tests.explore.hints.server import Server
from tests.support.builders.sources import Repository
from tests.support.simulator.loop import run

KILL = "a task of shop_worker was killed"
KILLED_CODE = 137


class Shop(Server):
    """A server whose commands wait for their results. It keeps its containers and its chat messages."""

    def __init__(self, folder, *, uses_git):
        super().__init__(uses_git=uses_git)
        self.file = folder / "shop.yaml"
        self.started = []
        self.alerts = []
        self.host.watchers.append(lambda _host, container: self.started.append(container))

    def _deliver(self, *arguments):
        self.alerts.append(repr(arguments))

    async def output(self, line):
        command = await self.start(*line.split())
        while command.exit_code is None:
            await asyncio.sleep(1)
        assert command.exit_code == 0, command.output
        return command.output

    async def release(self, service, options=""):
        text = json.dumps({"services": {"worker": service}})
        if self.uses_git:
            self.push({"shop/stack.yaml": text})
            return await self.output("sync main --wait")
        self.file.write_text(text)
        return await self.output(f"apply -f {self.file} {options}")

    async def notices(self):
        return [problem.kind for problem in await self.problems() if problem.kind in NOTICES]

    def notices_tomorrow(self):
        writer = self._manager.writer
        return list(notice_problems(writer.view, writer.now + DAY))


def worker(version, grace="10s", works=60, **keys):
    deploy = {"replicas": 1, "update_config": {"order": "stop-first"}}
    image = f"worker:works-in-{works}s"
    return {"image": image, "environment": {"V": str(version)}, "stop_grace_period": grace, "deploy": deploy} | keys


@pytest.fixture
def play(tmp_path):
    def play(story, *, uses_git=False):
        async def main():
            async with Shop(tmp_path, uses_git=uses_git).running() as shop:
                await story(shop)

        run(main())

    return play


@pytest.mark.parametrize("uses_git", [True, False])
@pytest.mark.parametrize("order", ["start-first", "stop-first"])
def test_a_kill_is_said_once_for_a_service(play, uses_git, order):
    deploy = {"replicas": 2, "update_config": {"order": order, "parallelism": 2}}

    async def story(shop):
        await shop.deploy(worker=worker(1, deploy=deploy))
        assert (await shop.release(worker(2, deploy=deploy))).count(KILL) == 1
        assert KILL in await shop.output("status")
        assert not shop.notices_tomorrow()
        assert KILL not in await shop.release(worker(2, deploy=deploy))
        assert KILL not in await shop.release(worker(3, deploy=deploy))
        assert not await shop.notices()
        assert [container.exit_code for container in shop.started[:4]] == [KILLED_CODE] * 4

    play(story, uses_git=uses_git)


def test_a_restart_says_it_too_and_a_longer_period_that_does_not_help_is_news(play):
    async def story(shop):
        await shop.release(worker(1))
        assert KILL in await shop.output("restart shop_worker")
        assert KILL not in await shop.output("restart shop_worker")
        assert "stop_grace_period of 20 s" in await shop.release(worker(2, "20s"))
        assert KILL not in await shop.output("rollback shop --yes")

    play(story)


@pytest.mark.parametrize(("old", "new"), [("10s", "20m"), ("20m", "10s")])
def test_an_old_task_gets_the_longer_period_beyond_the_progress_deadline(play, old, new):
    async def story(shop):
        await shop.release(worker(1, old, works=700))
        assert "killed" not in await shop.release(worker(2, new))
        assert shop.started[0].exit_code == 0

    play(story)


ROLLBACKS = pytest.mark.parametrize("rollback", ["rollback shop --yes", "service rollback shop_worker"])


@ROLLBACKS
def test_a_rollback_does_not_lengthen_the_period(play, rollback):
    async def story(shop):
        await shop.release(worker(1, "20m"))
        await shop.release(worker(2))
        assert KILL in await shop.output(rollback)
        assert [container.exit_code for container in shop.started] == [0, KILLED_CODE, None]

    play(story)


@ROLLBACKS
def test_a_rollback_ends_a_longer_period_that_has_begun(play, rollback):
    async def story(shop):
        await shop.release(worker(1))
        await shop.release(worker(2, "20m"), "--detach")
        await asyncio.sleep(30)
        assert shop.started[0].running
        await shop.output(rollback)
        assert shop.started[0].exit_code == KILLED_CODE

    play(story)


@pytest.mark.parametrize("rollback", ["rollback shop --yes", "service rollback shop_web --override"])
@pytest.mark.parametrize(("program", "count"), [("web:2", 1), ("web:3", 0)])
def test_returning_code_is_in_the_result_the_status_and_one_alert(play, rollback, program, count):
    async def story(shop):
        async def commit(program, version):
            stack = {"services": {"web": {"build": ".", "environment": {"V": version}}}}
            settings = "{build: true, notify: [chat]}"
            shop.push({"shop/stack.yaml": json.dumps(stack), "shop/Dockerfile": program, ".stackd.yaml": settings})
            await asyncio.sleep(40)  # until the poll, because `sync` itself undoes manual changes
            return await shop.output("sync main --wait")

        await shop.create_secret("chat", "https://chat.test/hook")
        await shop.deploy({"build": True}, web={"build": "."})
        await shop.type(f"source update main --builder {shop.host.hostname}")
        await commit("web:1", "a")

        await commit("web:2", "a")
        await shop.type(rollback)
        assert (await commit(program, "b")).count("gets back") == count
        assert (await shop.output("status")).count("gets back code") == count
        assert not shop.notices_tomorrow()
        assert "gets back" not in await commit(program, "c")
        assert not await shop.notices()
        await asyncio.sleep(60)
        assert sum("gets back code" in alert for alert in shop.alerts) == count

    play(story, uses_git=True)


@pytest.mark.needs("git")
@pytest.mark.parametrize("depth", [1, 10])
def test_apply_that_is_allowed_to_replace_a_commit_with_its_ancestor_says_so(play, tmp_path, depth):
    repository = Repository(tmp_path / "repo")
    commits = []
    for number, version in enumerate((1, 2, 3, 3)):
        commits.append(repository.commit({"shop.yaml": f"services: {{web: {{image: 'web:{version}'}}}}"})[:12])
        repository.git("clone", f"--depth={depth}", f"file://{repository.path}", str(tmp_path / str(number)))

    async def story(shop):
        async def job(number):
            return await shop.output(f"apply -f {tmp_path}/{number}/shop.yaml --allow-older-commit")

        for number in (0, 1, 2, 3, 2):  # the last changes nothing
            assert "older commit" not in await job(number)
        assert (await job(0)).count(f"{commits[0]} replaces the newer {commits[3]}") == 1
        assert "older commit" not in await job(0)
        assert any(problem.kind == "older-commit" for problem in await shop.problems())
        assert "older commit" in await shop.output("status")
        assert not shop.notices_tomorrow()
        assert "older commit" not in await job(3)
        assert not await shop.notices()

    play(story)
