"""A simulated cluster of programs with sockets and locks, which is used through the `stackd` command.

It also runs on the simulator of the previous release, so it uses only the names that both have.
"""

import asyncio
import json
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from unittest import mock

import msgspec

from stackd.api.node import LOCAL_NODE, LocalNodeView
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handlers_of
from stackd.base.levels import FEATURE_LEVEL
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.sources import SourceController
from stackd.engine.state.routes.lookups import ENTRY_LABEL
from stackd.engine.state.status import ListeningSocket
from stackd.engine.state.values import Principal, PrincipalKind
from stackd.engine.state.values.tag_lookups import TagLookup
from stackd.manager.cluster.handlers import ClusterHandlers
from stackd.manager.control.build import Control
from stackd.manager.control.handlers import ManagerIdentity
from stackd.manager.deploy.image_tags import TagResolver
from tests.explore import virtual_cli
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.host import Container, FakeHost

STACK = "shop"

_FRESH_LOOK_LEVEL = 14

_USER = Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name="operator"))


@dataclass(frozen=True)
class Program:
    """An image that opens `ports` on `address` after `load_seconds`, and `on_demand` once somebody asks for them.

    With `takes_lock`, it opens nothing while an earlier process of its service runs.
    """

    ports: tuple[int, ...] = ()
    address: str = "0.0.0.0"
    on_demand: tuple[int, ...] = ()
    load_seconds: float = 1
    takes_lock: bool = False


@dataclass
class Process:
    service: str
    program: Program
    host: FakeHost
    container: Container
    started_at: float
    is_asked: bool = False


class ProgramCluster:
    """Simulated nodes that run `programs`, whose keys are images with or without their tag."""

    def __init__(self, programs, *, nodes=3):
        self.simulated = SimulatedCluster(1, nodes=nodes)
        self._programs = programs
        self._processes = {}
        self._manager = self.simulated.managers[0]
        self._manager.controllers = self._wire_manager
        for node in self.simulated.nodes:
            node.labels = ((ENTRY_LABEL, "on"),)
            features = (*node.host.description.features, "ports-shared")
            node.host.description = msgspec.structs.replace(node.host.description, executors=("docker",), features=features)
            node.host.watchers.remove(self.simulated.data._check_start)  # these files ask to share and to leave their mounts
            node.host.watchers.append(self._on_start)

    @asynccontextmanager
    async def running(self):
        self.now = asyncio.get_running_loop().time
        replacements = virtual_cli.REPLACEMENTS | {
            "tests.support.simulator.executor.FakeController.listeners": lambda task, _pid: self._sockets(task._context.id),
            "stackd.manager.control.services.watch_pause_seconds": lambda _: 1.0,
            "stackd.agent.node_describer.HEALTHY_PROBE_SECONDS": 60.0,  # no engine fails here, and idle time should be cheap
            "asyncio.to_thread": _call_directly,
        }
        with ExitStack() as stack:
            self._file = Path(stack.enter_context(TemporaryDirectory()), f"{STACK}.yaml")
            for name, value in replacements.items():
                stack.enter_context(mock.patch(name, value))
            async with self.simulated.running():
                yield self

    # The manager

    def _wire_manager(self, writer, clock):
        node = self.simulated.nodes[0].id
        tags = TagResolver(lambda: writer.view, _find_tag)
        sources = SourceController(UpOptions(data_dir=Path("unused")), node, self.simulated.key, clock)
        sources.attach(writer, tags=tags)
        self._handlers = Control(
            identity=ManagerIdentity(node_id=node, version="", data_dir="", pid=0),
            writer=writer,
            sealer=self.simulated.key,
            sources=sources,
            session_of=self._manager.session,
            node_idle=None,
            stop=None,
            off_loop=_call_directly,
            tags=tags,
        ).handlers
        parts = dict.fromkeys(("consensus", "issuer", "unlock_keys", "cluster_key", "backups"))
        if FEATURE_LEVEL >= _FRESH_LOOK_LEVEL:
            from stackd.manager.dispatcher.fresh_look import FreshLook

            parts["look"] = FreshLook(lambda: writer.view, self._manager.session)
        self._handlers |= handlers_of(ClusterHandlers(writer=writer, managers=SimpleNamespace(leader=node), **parts))
        return ()

    async def call(self, method, request):
        if method is LOCAL_NODE:
            return LocalNodeView(node_id=self.simulated.nodes[0].id, cluster="", state="manager")
        return await self._handlers[method](request, _USER)

    def stream(self, method, request):
        return self._handlers[method](request, _USER)

    # Users

    async def run(self, *arguments):
        """Run `stackd`, and return an object with its `exit_code` and `output`."""
        command = SimpleNamespace(arguments=arguments)
        await virtual_cli.run_command(command, self)
        return command

    async def run_on_file(self, verb, text, *options):
        self._file.write_text(text)
        return await self.run(verb, "-f", str(self._file), *options)

    async def problems(self):
        """Return the problems that `stackd status` lists, except those of a node itself."""
        status = json.loads((await self.run("status", "-o", "json")).output)
        nodes = {node.host.hostname for node in self.simulated.nodes}
        return [problem for problem in status["problems"] if problem["subject"] not in nodes]

    def open_ports_on_demand(self):
        for process in self.processes():
            process.is_asked = True

    # Hosts

    def processes(self):
        """Return the running processes, oldest first."""
        return [process for process in self._processes.values() if process.container.running]

    def is_working(self, process):
        """Return True if a running process has loaded, and has its lock if it needs one."""
        oldest = next(other for other in self.processes() if other.service == process.service)
        if process.program.takes_lock and oldest is not process:
            return False
        return self.now() >= process.started_at + process.program.load_seconds

    async def power_off(self, host):
        node = next(node for node in self.simulated.nodes if node.host is host)
        await self.simulated.kill_agent(node)
        node.reboot()

    def _on_start(self, host, container):
        program = self._programs.get(container.image) or self._programs[container.image.partition(":")[0]]
        service = container.slot.partition(".")[0]
        self._processes[container.task_id] = Process(service, program, host, container, self.now())

    def _sockets(self, task_id):
        process = self._processes.get(task_id)
        if process is None or not process.container.running:
            return None
        if not self.is_working(process):
            return ()
        ports = process.program.ports
        if process.is_asked:
            ports += process.program.on_demand
        return tuple(ListeningSocket(port=port, address=process.program.address) for port in sorted(ports))


async def _call_directly(function, *arguments, **keywords):
    return function(*arguments, **keywords)


async def _find_tag(image):
    return TagLookup(image=image)
