"""The daily use of a small server, and what must still work at its end."""

import asyncio
import json
import re
from contextlib import chdir
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from stackd.api.control.backups import ADD_BACKUP_TARGET, AddTargetRequest
from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.api.views import ACT
from stackd.backup.repository import Repository
from stackd.engine.state.values import RevisionState

BUSY, QUIET = ("shop", "blog"), "wiki"
STACKS = (*BUSY, QUIET)
WORKING_HOURS = range(8, 18)
NIGHT, NIGHTLY = 3, "0 3 * * *"


def _stack(services, **others):
    return json.dumps({"services": services, **others})


def _application(name, build):
    backup = {"schedule": NIGHTLY, "keep": {"daily": 7, "weekly": 4}}
    web = {"image": f"{name}:{build}", "configs": ["settings"], "x-stackd": {"route": f"{name}.test:8000"}}
    database = {"image": "db:1", "volumes": ["data:/srv"], "x-stackd": {"backup": backup}}
    return _stack({"web": web, "db": database}, volumes={"data": {}}, configs={"settings": {"content": f"build={build}"}})


class Life:
    def __init__(self, world):
        self._world = world
        self._numbers = count(1)
        self._builds = dict.fromkeys(STACKS, 0)

    async def install(self):
        await self._world.call(
            ADD_BACKUP_TARGET, AddTargetRequest(name="nas", repository=Repository(location="/nas", password="x"))
        )
        self._commit()
        await self._world.stackd("source", "add", "main", "--git", self._world.repository)
        await self._world.stackd("sync", "main", "--wait")
        await self._release(QUIET)
        job = {
            "image": "job:exits-0-after-1s",
            "deploy": {"mode": "replicated-job"},
            "x-stackd": {"run": {"schedule": NIGHTLY}},
        }
        await self._apply("jobs", _stack({"report": job}))
        await self._apply("crash", _stack({"loop": {"image": "loop:exits-1-after-1s"}}), "--detach")

    async def live(self, day):
        world = self._world
        for name in STACKS:
            world.host.volumes[f"{name}_data"].rows = (day,)
        world.skip_to(day, NIGHT)
        await self._until(lambda: sum(one.rows == (day,) for one in world.target.stored.values()) >= len(STACKS), "the backups")
        for hour in WORKING_HOURS:
            world.skip_to(day, hour)
            await self._release(BUSY[hour % len(BUSY)])
        web = {"image": f"pr:{day}", "volumes": ["data:/srv", "/cache"], "x-stackd": {"route": f"pr-{day}.test:8000"}}
        await self._apply(f"pr-{day}", _stack({"web": web}, volumes={"data": {}}), "--preview", "3d", "--detach")
        await self._until(lambda: world.images(f"pr-{day}_web"), "the preview")
        if day % 7 == 0:
            await self._read_status(day)

    async def _read_status(self, day):
        """Do what the warnings ask for, as an owner does once a week. Nothing else may have become urgent."""
        world = self._world
        for problem in (await world.call(STATUS, Empty())).problems:
            if problem.kind == "pushed-images":
                print(f"day {day:4}   announced: {problem.what}")
                await world.stackd(*re.search("`stackd (.*?)`", problem.next)[1].split(), "--output=json")
        problems = (await world.call(STATUS, Empty())).problems
        urgent = [one for one in problems if one.level == ACT and one.stack != "crash"]
        assert all("no requests for host names" in one.why for one in urgent), urgent  # a simulated host has no proxy

    async def check_stacks(self, day):
        """Require that each stack deploys, rolls back, and gets last night's data back."""
        world = self._world
        await world.stackd("rollback", QUIET, "--yes")
        assert world.images(f"{QUIET}_web") == [f"{QUIET}:0"], "the release of the first day is gone"
        for name in STACKS:
            before = world.images(f"{name}_web")
            await self._release(name)
            await world.stackd("rollback", name, "--yes")
            assert world.images(f"{name}_web") == before
            world.host.volumes[f"{name}_data"].rows = (-1,)
            await world.stackd("volume", "restore", f"{name}_data")
            assert world.host.volumes[f"{name}_data"].rows == (day,)
        await self._apply("crash", _stack({"loop": {"image": "loop:fixed"}}))

    def _commit(self):
        stacks = {f"{name}/stack.yaml": _application(name, build) for name, build in self._builds.items()}
        self._world.push(stacks)

    async def _release(self, name):
        world = self._world
        build = self._builds[name] = next(self._numbers)
        await world.push_image(f"{name}:{build}")
        self._commit()
        await self._until(
            lambda: world.images(f"{name}_web") == [f"{name}:{build}"] and not self._is_rolling(), f"{name}:{build}"
        )

    def _is_rolling(self):
        return any(one.source == "main" for one in self._world.cluster.view.revisions_in(RevisionState.ROLLING))

    async def _apply(self, name, text, *options):
        with TemporaryDirectory() as directory, chdir(directory):
            Path("stack.yaml").write_text(text)
            await self._world.stackd("apply", "-f", "stack.yaml", "-p", name, "--yes", *options)

    async def _until(self, is_done, what):
        for _ in range(600):
            if is_done():
                return
            await asyncio.sleep(1)
        raise AssertionError(f"gave up waiting for {what}: {(await self._world.call(STATUS, Empty())).problems}")
