"""A shop on one simulated server: a web service and a worker that are built from git, and a database.

The commands, the manager and the agent are real. Docker and the programs are simulated, and time is virtual.
"""

import asyncio
import shlex
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace
from unittest import mock

from stackd.api.agent.builds import BuildReport
from stackd.cli.core.invocation import Invocation
from stackd.engine.admit.inputs import RecordBuild
from stackd.engine.state.routes.lookups import ENTRY_LABEL
from stackd.engine.state.status import ListeningSocket
from stackd.engine.state.values import PushedImage
from stackd.engine.state.values.ready_checks import ReadyAnswer
from stackd.manager.builds.progress import BuildProgress
from stackd.manager.builds.retries import FailedOnNode
from stackd.manager.builds.runner import BuildRunner
from stackd.manager.control.build import Control
from stackd.spec.builds.recipe import built_name
from tests.explore import virtual_cli
from tests.explore.hints.server import Server
from tests.explore.transcripts.recording import COLUMNS
from tests.explore.world import Command
from tests.support.simulator.host import ImageBehaviour
from tests.support.simulator.loop import VirtualClock, run
from tests.support.simulator.reconciler import LoopReconciler

COMPOSE = """\
services:
  web:
    build: .
    x-stackd:
      route: {host: shop.example.com, port: 8000, tls: "off"}
      ready: /
  worker:
    build: .
    command: work
  db:
    image: postgres:17
    volumes: ["db:/var/lib/postgresql/data"]
volumes:
  db:
"""

SETTINGS = "build: true\n"

TRACEBACK = "Traceback (most recent call last):"
LISTEN_SECONDS = 3

_PACE = {"pull_seconds": 0.1, "start_seconds": 0.1, "stop_seconds": 0.1}
_BUILD = ("#4 [1/3] FROM python:3.13", "#5 [2/3] COPY . /app", "#6 [3/3] RUN python -m compileall -q /app")
_SYNTAX_ERROR = ('#6 0.2   File "/app/shop.py", line 7', "#6 0.2 SyntaxError: expected ':'", "#6 ERROR: exit code: 1")


class Shop(Server):
    """The name of a version says what is wrong with it: `typo`, `crash`, `loopback` or `hang`.

    The web service answers 500, and logs a traceback, for its first `warm_up_seconds`.
    """

    def __init__(self):
        super().__init__(uses_git=True)
        self.warm_up_seconds = LISTEN_SECONDS + 2
        self.progress = BuildProgress()
        self.cluster.nodes[0].labels = ((ENTRY_LABEL, "on"),)
        self.host.behaviour_of = _behaviour_of
        self._started = {}

    @asynccontextmanager
    async def running(self):
        with (
            mock.patch("stackd.manager.builds.runner.import_in_thread"),
            mock.patch("stackd.ingress.reconciler.ReconcilerThread", LoopReconciler),
            mock.patch("tests.explore.simulated.Control", partial(Control, builds=self.progress)),
            mock.patch("tests.explore.virtual_cli.Invocation", partial(Invocation, columns=COLUMNS)),
        ):
            async with super().running():
                await asyncio.sleep(1)
                yield self

    async def deploy_first(self, compose=COMPOSE, version="v1"):
        self.commit(version, compose)
        await self.type(f"source add shop --detach --git {self.repository} --builder {self.host.hostname}")
        text = await self.enter("sync --wait")
        await asyncio.sleep(1)
        return text

    def commit(self, version, compose=COMPOSE):
        return self.push({"shop/compose.yaml": compose, "shop/Dockerfile": version, ".stackd.yaml": SETTINGS})

    async def enter(self, line):
        """Run a command, and return its transcript."""
        command = Command(tuple(shlex.split(line)))
        await virtual_cli.run_command(command, self)
        return f"$ stackd {line}\n{command.output}[exit code {command.exit_code}]\n"

    def version_of(self, build):
        return self._git.file(build.commit, build.recipe.dockerfile)

    def _build_controller(self, writer):
        return _Builder(self, writer).controller

    def _on_start(self, host, container):
        self._started[container.task_id] = self.now()
        error = "KeyError: 'PAYMENT_KEY'" if "crash" in container.image else "OperationalError: the database is starting up"
        self._loop.call_soon(
            setattr, container, "lines", [(VirtualClock().now(), line.encode()) for line in (TRACEBACK, error)]
        )

    async def _answer(self, controller, _handle, request, _addresses):
        age = self.now() - self._started[controller._context.id]
        return ReadyAnswer(path=request.path, asked_at=request.asked_at, status=500 if age < self.warm_up_seconds else 200)


def _behaviour_of(image):
    if "postgres" in image:
        return ImageBehaviour(**_PACE)
    if "crash" in image:
        return ImageBehaviour(sockets=(), exits_after=2, exit_code=1, **_PACE)
    if "hang" in image:
        return ImageBehaviour(sockets=(), **_PACE)
    socket = ListeningSocket(port=8000, address="127.0.0.1" if "loopback" in image else "0.0.0.0")
    return ImageBehaviour(sockets=(socket,), listen_seconds=LISTEN_SECONDS, **_PACE)


class _Builder(BuildRunner):
    def __init__(self, shop, writer):
        super().__init__(None, None, None)
        self._shop = shop
        self.progress = shop.progress
        session = SimpleNamespace(queries=SimpleNamespace(tell=lambda *_: None))
        self.attach(writer, None, lambda _node: session)

    async def _build(self, job, output):
        version = self._shop.version_of(job.build)
        hostname = self._shop.host.hostname
        output.follow(version)
        output.activity = f"building on {hostname}"
        for line in _BUILD:
            output.add([line], output.next_line + 1)
            await asyncio.sleep(1)
        if version == "typo":
            output.add(_SYNTAX_ERROR, output.next_line + len(_SYNTAX_ERROR))
            raise FailedOnNode(hostname, BuildReport(error="docker build failed", code="build.failed"))
        image = PushedImage(name=built_name("shop", version), content=version, size_bytes=1, pushed_at=self._writer.now)
        await self._writer.submit(RecordBuild(build=job.build.key, image=image, principal=self._principal(job)))


def in_shop(story):
    """Run an asynchronous function of a new shop, and return its result."""

    async def main():
        async with Shop().running() as shop:
            return await story(shop)

    return run(main())
