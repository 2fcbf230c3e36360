"""One simulated server, and an owner who does what `stackd status` says."""

import asyncio
import json
import re
import shlex
from contextlib import ExitStack, asynccontextmanager, chdir
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest import mock

from stackd.api.cluster import UPDATE_NODE
from stackd.api.control.backups import ADD_BACKUP_TARGET, AddTargetRequest
from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.backup.repository import Repository
from stackd.base.errors import StackdError
from stackd.cli.render.problems import problem_lines
from stackd.engine.state.values.ready_checks import ReadyAnswer
from stackd.engine.state.values.tag_lookups import TagLookup
from stackd.ingress.traffic import TrafficReport
from stackd.manager.cluster.handlers import ClusterHandlers
from stackd.manager.dispatcher.fresh_look import FreshLook
from stackd.manager.notify.sender import NotificationSender
from stackd.manager.rehearsal.runner import RehearsalRunner
from stackd.manager.volumes.auto_restore import AutoRestorer
from stackd.manager.volumes.backups import VolumeBackups
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from tests.age.world import AgeingWorld
from tests.explore.hints import runtime
from tests.explore.simulated import MemoryRepository
from tests.support.builders.live_manager import at_once
from tests.support.simulator.host import behaviour_of

BUILT_PROGRAM = "web:built"

SETTLE_SECONDS = 30
PATIENCE_SECONDS = 900

DIAGNOSIS = re.compile(r"(logs|why|history|\w+ (inspect|ps|ls)) (?!--follow)")
"""The commands that only read, and end by themselves."""


class Server(AgeingWorld):
    """It has the stack `shop`, from the source `main` or from `apply`. An image's tag says how it behaves.

    `behaviours` overrides that. The registry lacks the images in `unpublished`.
    """

    def __init__(self, *, uses_git):
        super().__init__(seed=1)
        self.uses_git = uses_git
        self.behaviours = {}
        self.unpublished = set()
        self.erroring = set()
        """The pairs of image and path that answer a declared request with 500."""
        self.is_chat_down = False
        self.posted = []
        """The commit statuses that the git host has received."""
        self.ended = set()
        """The kinds of problem that were seen to end."""
        self.cluster.nodes[0].labels = ()
        self.host.behaviour_of = lambda image: self.behaviours.get(image) or behaviour_of(image)
        self.host.watchers.append(self._on_start)
        self._shape = replace(self._shape, is_built=True)
        self._git = MemoryRepository()
        self._stack = None

    @asynccontextmanager
    async def running(self):
        with ExitStack() as patches:
            patches.enter_context(mock.patch("stackd.manager.notify.handlers.deliver", self._deliver))
            for name, value in runtime.replacements().items():
                patches.enter_context(mock.patch(name, value))
            async with super().running():
                yield self

    def _wire_manager(self, writer, clock):
        others = super()._wire_manager(writer, clock)
        unused = dict.fromkeys(("consensus", "issuer", "unlock_keys", "cluster_key", "backups"))
        look = FreshLook(lambda: writer.view, self._manager.session)
        cluster = ClusterHandlers(writer=writer, managers=SimpleNamespace(leader=self.cluster.nodes[0].id), look=look, **unused)
        self._handlers = {**self._handlers, UPDATE_NODE: cluster.update_node}
        backups = VolumeBackups(lambda: writer.view, writer.execute, self.cluster.key, self._manager.session)
        restorer = AutoRestorer(writer, backups)
        sender = NotificationSender(writer, self.cluster.key, clock, deliver=self._deliver, send=self._post, off_loop=at_once)
        return (*others, sender.controller, RehearsalRunner(writer, backups, self._planner).controller, restorer.controller)

    def _deliver(self, *_):
        if self.is_chat_down:
            raise StackdError("news.refused", "the chat server answered 404")

    def _post(self, request, _authority):
        self.posted.append(request)

    async def _answer(self, controller, _handle, request, _addresses):
        fails = (controller._context.spec.container.image, request.path) in self.erroring
        return ReadyAnswer(path=request.path, asked_at=request.asked_at, status=500 if fails else 200)

    async def create_secret(self, name, value):
        with TemporaryDirectory() as directory:
            Path(directory, name).write_text(value)
            await self.type(f"secret create {name} {directory}/{name}")

    async def _look_up(self, image):
        return TagLookup(image=image, code="image.registry.missing" if image in self.unpublished else "")

    async def _build(self, writer):
        if all(source.builder for source in writer.view.sources.values()):
            await super()._build(writer)

    def _can_build(self, program):
        return program not in self.obstructed

    def _on_start(self, host, container):
        if container.image in self.obstructed:
            self._loop.call_later(0.5, host.end, container, 1)

    def obstruct(self, image):
        """Make an image's programs or builds fail until `obstructed` is cleared."""
        self.obstructed.add(image)
        for container in list(self.host.containers.values()):
            if container.running and container.image == image:
                self.host.end(container, 1)

    def count_responses(self, route, *, good=0, errors=0):
        """Report a route's responses, as its proxy would."""
        report = TrafficReport(routes=((route, (good, 0, 0, errors)),))
        self._manager.writer.ingress_activity.record(report, (route,), self.cluster.view)

    async def add_backup_target(self):
        await self.call(ADD_BACKUP_TARGET, AddTargetRequest(name="nas", repository=Repository(location="/nas", password="x")))

    async def declare(self, text):
        """Let a source manage the cluster with this file."""
        self._git.cluster_files = {CLUSTER_FILE: text.encode()}
        await self.type(f"source add ops --detach --git {self.repository} --ref cluster --manage-cluster")
        await asyncio.sleep(1)
        await self.type("approve ops --yes")
        await asyncio.sleep(SETTLE_SECONDS)

    async def type(self, line):
        await self.stackd(*shlex.split(line))

    async def deploy(self, settings=None, extension=None, volume=None, **services):
        """Deploy these services, whatever comes of it. `extension` is the stack's `x-stackd`, and `volume` defines `data`."""
        is_first = self._stack is None
        self._stack = json.dumps({"services": services, "volumes": {"data": volume or {}}, "x-stackd": extension or {}})
        if self.uses_git:
            settings = json.dumps(settings or {})
            self.push({"shop/stack.yaml": self._stack, "shop/Dockerfile": BUILT_PROGRAM, ".stackd.yaml": settings})
            if is_first:
                await self.type(f"source add main --detach --git {self.repository}")
            await self.start("sync", "main")
        else:
            await self._apply("--detach")
        await asyncio.sleep(SETTLE_SECONDS)

    async def _apply(self, options):
        with TemporaryDirectory() as directory, chdir(directory):
            Path("shop.yaml").write_text(self._stack)
            await self.type(f"apply -f shop.yaml --yes {options}")

    async def problems(self, kind=None):
        return [problem for problem in (await self.call(STATUS, Empty())).problems if kind in (None, problem.kind)]

    async def meet(self, kind):
        """Wait for a problem, run the commands that its hint offers for a diagnosis, and return it."""
        for _ in range(PATIENCE_SECONDS // 5):
            if problems := await self.problems(kind):
                for line in filter(DIAGNOSIS.match, _commands_in(problems[0])):
                    await self.type(line)
                await self._check_why(problems[0])
                return problems[0]
            await asyncio.sleep(5)
        raise AssertionError(f"no problem of the kind {kind}: {await self.problems()}")

    async def _check_why(self, problem):
        """Require that the command to which `status` points has the other remedies."""
        for name in re.findall(r"more: `stackd why (.*)`", problem_lines(problem, 0)):
            command = await self.start("why", name)
            assert all(step in command.output for step in problem.other_steps), command.output

    async def follow(self, problem, choice, options=""):
        """Run the command of a hint that has the word `choice`, and require that the problem ends."""
        if choice == "--retry" and "repeat `stackd apply` with `--retry`" in _remedies_of(problem):
            await self._apply(choice)
        else:
            lines = [line for line in _commands_in(problem) if choice in line.split()]
            assert lines, problem.next
            await self.type(lines[0].replace("NODE", self.host.hostname) + f" {options}")
        await asyncio.sleep(SETTLE_SECONDS)
        await self.see_end(problem)

    async def edit(self, problem, advice, **services):
        """Deploy the change that a hint describes with the words `advice`, and require that the problem ends."""
        assert advice in _remedies_of(problem), problem.next
        await self.deploy(**services)
        await self.see_end(problem)

    async def wait_out(self, problem, advice):
        """Require that a problem ends by itself, now that the owner has done outside of stackd what `advice` says."""
        assert advice in _remedies_of(problem), problem
        for _ in range(PATIENCE_SECONDS // SETTLE_SECONDS):
            if await self.problems(problem.kind):
                await asyncio.sleep(SETTLE_SECONDS)
        await self.see_end(problem)

    async def see_end(self, problem):
        left = [other for other in await self.problems(problem.kind) if other.subject == problem.subject]
        assert not left, f"after {problem.next!r}: {left}"
        self.ended.add(problem.kind)


def _commands_in(problem):
    return re.findall(r"`stackd ([^`]*)`", _remedies_of(problem))


def _remedies_of(problem):
    return "\n".join(problem.remedies)
