"""The simulated world: the simulator's cluster, with the real API handlers, source controller and command line on top."""

import asyncio
import hashlib
import math
from contextlib import ExitStack, aclosing, asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest import mock

import msgspec

from stackd.api.control.dashboard import WATCH_DASHBOARD
from stackd.api.control.service import SYNC, SyncRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.base.errors import Unavailable
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.sources import SourceController
from stackd.engine.admit.inputs import RecordBuild, RecordBuildFailure, RemoveNode, UpdateNode
from stackd.engine.state.model import Service, Source
from stackd.engine.state.model.builds import Build as BuildRow
from stackd.engine.state.model.builds import FailureKind
from stackd.engine.state.routes.lookups import ENTRY_LABEL
from stackd.engine.state.status import ListeningSocket, SourceStatus
from stackd.engine.state.values import ACTIVE, Availability, Principal, PrincipalKind, PushedImage, RevisionState
from stackd.engine.state.values.ready_checks import ReadyAnswer
from stackd.engine.state.values.tag_lookups import TagLookup
from stackd.gitops.reader import StackReader
from stackd.gitops.snapshot import Preview, SourceSnapshot
from stackd.ingress.traffic import TrafficReport
from stackd.manager.builds.builders import runnable_builds
from stackd.manager.builds.retries import retry_jobs
from stackd.manager.control.build import Control
from stackd.manager.control.handlers import ManagerIdentity
from stackd.manager.core.controller import Controller
from stackd.manager.deploy.data_paths.inspector import PathInspector
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.ingress.routes import RouteTable
from stackd.manager.notify.pending import statuses_due, with_statuses
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.plans.planner import SourcePlanner
from stackd.notify.commit_status import Outcome
from stackd.spec.builds.recipe import built_name, is_built_name
from stackd.spec.cluster_file.read import read_cluster_file
from stackd.spec.files import DictFiles
from stackd.spec.named_environment import NamedEnvironment
from tests.explore import virtual_cli
from tests.explore.shapes import NEIGHBOUR, SOURCE, Build
from tests.explore.world import HEALTHY_SECONDS, MIGRATION_SECONDS, UNHEALTHY_SECONDS, Command, Definition, Process
from tests.support.builders.planned_source import text_tree
from tests.support.simulator.cluster import PACE, SimulatedCluster
from tests.support.simulator.executor import FILE_SERVER
from tests.support.simulator.host import ImageBehaviour, have_common_files
from tests.support.simulator.loop import VirtualClock

_BUILDER = Principal(kind=PrincipalKind.NODE, name="builder")
_USER = Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name="operator"))
_NEVER = 1e6


async def _call_directly(function, *arguments, **keywords):
    return function(*arguments, **keywords)


class MemoryRepository:
    """A git repository without git. `reader` replaces the class GitSource, and `read` serves plans."""

    def __init__(self):
        self._commits = {}
        self._readers = {}
        self._snapshots = {}
        self.branches = {}
        self.cluster_files = {}
        snapshot_of, cluster_snapshot = self._snapshot, self.cluster_snapshot

        class Reader:
            listed_tags = None

            def __init__(self, location, *, named_environment, **_):
                self._environment, self._manages_cluster = named_environment, location.manages_cluster

            async def snapshot(self, commit=""):
                return cluster_snapshot() if self._manages_cluster else snapshot_of(commit, self._environment)

            async def changed(self):
                await asyncio.sleep(30)

            async def close(self):
                pass

        self.reader = Reader

    def push(self, files):
        commit = hashlib.sha1(b"%d" % len(self._commits)).hexdigest()
        self._commits[commit] = files
        return commit

    def reset(self, commit):
        self._commits[commit] = self._commits.pop(commit)
        return self._commits[commit]

    def file(self, commit, path):
        return self._commits[commit][path]

    def _snapshot(self, commit, environment):
        commit = commit or next(reversed(self._commits))
        if (commit, environment) not in self._snapshots:
            reader = self._readers.setdefault(environment, StackReader({}, named_environment=environment))
            snapshot = reader.read(text_tree(self._commits[commit]), "ops").snapshot(commit)
            self._snapshots[commit, environment] = replace(
                snapshot,
                has_files_of=partial(self._have_same_files, commit),
                stacks_of=partial(self._stacks_of, commit),
                stacks_at=self._stacks_at,
            )
        return self._snapshots[commit, environment]

    def _stacks_of(self, commit, environment):
        return self._snapshot(commit, environment).stacks

    async def _stacks_at(self, commit):
        return partial(self._stacks_of, commit)

    async def _have_same_files(self, commit, other):
        return self._commits.get(commit) == self._commits.get(other)

    def cluster_snapshot(self, *_):
        """Return the newest commit of the branch that has only the cluster file."""
        file = read_cluster_file(DictFiles(self.cluster_files))
        return SourceSnapshot(hashlib.sha1(repr(list(file.entries)).encode()).hexdigest(), cluster_file=file)

    async def read(self, source, ref, commit=""):
        if ref:
            return Preview(StackReader({}).read(text_tree(self.branches[ref]), "ops").snapshot(ref))
        if source.manages_cluster:
            return Preview(self.cluster_snapshot())
        return Preview(self._snapshot(commit, NamedEnvironment(source.environment, source.suffix)))

    async def graph(self, source):
        line = list(self._commits)
        return {commit: line[:index][-1:] for index, commit in enumerate(line)}

    def archive(self, digest):
        return None


class SimulatedWorld:
    """Implements `World`. It also reports events to `listener` at the moment at which they happen, for the checks."""

    repository = "https://git.test/ops.git"

    def __init__(self, shape, seed, *, checks_invariants=False):
        self.cluster = SimulatedCluster(seed, pace=replace(PACE, snapshot_entries=10**6))
        self.listener = None
        self.definitions = {}
        self.published_at = {}
        """The time at which the registry gets the images of a late build, by the build's number."""
        self.obstructed = set()
        """The pairs of role and build whose processes fail for now."""
        self.erroring = set()
        """The builds of web that still start, but answer a node's requests with 500."""
        self.first_build_with_init = math.inf
        self._shape = shape
        self._git = MemoryRepository()
        self._processes = {}
        self._broken_until = {}
        self._tasks = []
        self._inspections = 0
        self._inspected_at = -math.inf
        self._commit_statuses = {}
        self._posted = ()
        self._manager = self.cluster.managers[0]
        self._manager.controllers = self._wire_manager
        if not checks_invariants:
            self.cluster.checker.check_entry = lambda *_: None
            self.cluster.data.turn_off()
        self._hosts = [node.host for node in self.cluster.nodes]
        for node in self.cluster.nodes:
            node.labels = (("disk", "true"),) * (node.host is self._hosts[0]) + ((ENTRY_LABEL, "on"),) * shape.has_route
            node.host.behaviour_of = self._behaviour_of
            if shape.on_docker:
                node.host.description = msgspec.structs.replace(node.host.description, executors=("docker",))
            node.host.watchers.append(self._on_start)
            node.host.exit_watchers.append(self._on_exit)

    @asynccontextmanager
    async def running(self):
        self._loop = asyncio.get_running_loop()
        replacements = virtual_cli.REPLACEMENTS | {
            "stackd.daemon.roles.sources.GitSource": self._git.reader,
            "stackd.daemon.roles.sources._remove_stale_mirrors": lambda *_: None,
            # A watch pauses in proportion to the time that it took, which is none in virtual time.
            "stackd.manager.control.services.watch_pause_seconds": lambda _: 1.0,
            "stackd.agent.node_describer.HEALTHY_PROBE_SECONDS": 60.0,  # no engine fails here, and idle time should be cheap
            "stackd.daemon.roles.sources.SourceDeployer": partial(SourceDeployer, off_loop=_call_directly),
            "stackd.agent.tasks.listener_wait.PAUSE_MIN_SECONDS": 0.5,
            "stackd.agent.tasks.ready_probe.ask": self._answer,
            f"{PathInspector.__module__}.PathInspector.find_losses": self._counted(PathInspector.find_losses),
            "asyncio.to_thread": _call_directly,
        }
        with ExitStack() as patches:
            for name, value in replacements.items():
                patches.enter_context(mock.patch(name, value))
            async with self.cluster.running(), asyncio.TaskGroup() as self._group:
                if self._shape.has_canary:
                    self._tasks.append(self._group.create_task(self._send_requests()))
                yield self
                for task in self._tasks:
                    task.cancel()

    def _counted(self, inspect):
        async def counted(*arguments):
            self._inspections += 1
            try:
                return await inspect(*arguments)
            finally:
                self._inspections -= 1
                self._inspected_at = self.now()

        return counted

    def now(self):
        return self._loop.time()

    # The manager

    def _open_sources(self, writer, clock):
        """Return a new leader's controller of sources, and the reader for its plans."""
        options = UpOptions(data_dir=Path("unused"))
        return SourceController(options, self.cluster.nodes[0].id, self.cluster.key, clock), self._git

    def _wire_manager(self, writer, clock):
        key, node, tags = self.cluster.key, self.cluster.nodes[0].id, TagResolver(lambda: writer.view, self._look_up)
        sources, previews = self._open_sources(writer, clock)
        paths = PathInspector(lambda: writer.view, self._manager.session)
        sources.attach(writer, tags=tags, paths=paths)
        self._planner = SourcePlanner(writer, key, tags, previews, _call_directly, paths)
        self._handlers = Control(
            identity=ManagerIdentity(node_id=node, version="", data_dir="", pid=0),
            writer=writer,
            sealer=key,
            sources=sources,
            session_of=self._manager.session,
            node_idle=None,
            stop=None,
            off_loop=_call_directly,
            tags=tags,
            planner=self._planner,
        ).handlers
        self._killed = asyncio.get_running_loop().create_future()
        self.routed_view = writer.view
        self._routes = RouteTable(writer.view, key.open_blob)
        writer.listen(lambda changes: self._on_entry(writer, changes))
        if self._shape.is_built:
            self._builder = self._build_controller(writer)
            return sources.controller, self._builder
        return (sources.controller,)

    async def builder_options(self):
        """Prepare the nodes that build, and return the options that give a source its builder."""
        return "--builder", "builder"

    def _build_controller(self, writer):
        return Controller("builder", partial(self._build, writer), (BuildRow, Source, SourceStatus))

    async def _build(self, writer):
        """Act as the sources' builder, which takes no time. An image's name says which program it has."""
        self._builder.keep_jobs(retry_jobs(writer, measure_room=None))
        for source in list(writer.view.sources.values()):
            for build in runnable_builds(writer.view, source):
                program = self._git.file(build.commit, build.recipe.dockerfile)
                if not self._can_build(program):
                    await writer.submit(
                        RecordBuildFailure(
                            build=build.key, attempt=build.attempt, error="failed", kind=FailureKind.PASSING, principal=_BUILDER
                        )
                    )
                    continue
                name = built_name(build.stack, program.replace(":", "."))
                image = PushedImage(name=name, content=program, size_bytes=1, pushed_at=writer.now)
                await writer.submit(RecordBuild(build=build.key, image=image, principal=_BUILDER))

    def _can_build(self, program):
        _, build = _parse_image(program)
        return build.kind != "unbuildable" and ("builder", build) not in self.obstructed

    def _on_entry(self, writer, changes):
        has_new_routes = self._shape.has_route and self._routes.notice(changes)
        if not writer.is_leader:
            return  # it is replaying its log
        if any(isinstance(row, Service) for row in changes.puts) or any(table == "services" for table, _ in changes.deletes):
            view, before = writer.view, self.definitions
            self.definitions = {
                one.name: _definition(view.specs.get(one.spec).spec.container, one.settings)
                for one in view.services.values()
                if not one.is_shutting_down
            }
            for name in before | self.definitions:
                if before.get(name) != self.definitions.get(name):
                    self.listener("redefined", name, before.get(name), self.definitions.get(name))
        if has_new_routes:
            self.listener("routes_changed")

    async def call(self, method, request):
        await self._manager.writer.wait_ready()
        return await self._handlers[method](request, _USER)

    async def stream(self, method, request):
        await self._manager.writer.wait_ready()
        killed = self._killed
        async with aclosing(self._handlers[method](request, _USER)) as items:
            while not killed.done():
                item = asyncio.ensure_future(anext(items, None))
                try:
                    await asyncio.wait((item, killed), return_when=asyncio.FIRST_COMPLETED)
                finally:
                    if item.cancel():
                        await asyncio.wait((item,))
                if not item.cancelled():
                    if item.result() is None:
                        return
                    yield item.result()
        raise Unavailable("simulation.manager.down", "the manager was killed")

    def is_deploying(self):
        view = self.cluster.view
        return any(view.revisions_in(RevisionState.ROLLING)) or any(one.state in ACTIVE for one in view.rollouts.values())

    def replicas_of(self, service):
        return self.definitions[service].replicas

    async def change_leader(self):
        killed = self._killed
        await self.cluster.kill_manager()
        await self.cluster.start_manager()
        killed.set_result(None)
        await self._manager.writer.wait_ready()

    # Users

    def push(self, files):
        return self._git.push(files)

    def reset(self, commit):
        """Move the branch back to a commit, and return its files."""
        return self._git.reset(commit)

    async def sync(self, source):
        """Make a source read its branch, as a webhook does."""
        await self.call(SYNC, SyncRequest(source=source))

    async def start(self, *arguments):
        command = Command(arguments)
        self._tasks.append(self._group.create_task(virtual_cli.run_command(command, self)))
        await asyncio.sleep(0.02)
        # A change of a service with data is submitted only once its node has answered, and takes a moment to be stored.
        while self._inspections or self.now() < self._inspected_at + 0.019:
            await asyncio.sleep(0.02)
        return command

    async def dashboard(self):
        async with aclosing(self._handlers[WATCH_DASHBOARD](Empty(), _USER)) as updates:
            return msgspec.json.decode((await anext(updates)).news)

    def commit_statuses(self):
        """Post the statuses that are due, as the manager's sender would, and return all that the git host has."""
        view = self.cluster.view
        if source := view.sources.get(SOURCE):
            for status, record in statuses_due(view, source, self._posted, VirtualClock().now()):
                self._posted = with_statuses(self._posted, [record])
                self._commit_statuses[status.commit] = "converged" if status.outcome is Outcome.DONE else str(status.outcome)
        return self._commit_statuses

    def told_routes(self):
        return [route for node in self.cluster.nodes for told in self._routes.messages(node.id) for route in told.sites]

    def holds_requests(self):
        """Return True if the proxies are told to let requests wait."""
        return bool(routes := self.told_routes()) and all(route.waits for route in routes)

    def backends(self):
        """Return the processes to which the proxies are told to send requests, each with the port, by task."""
        routes = self.told_routes()
        return {
            one.task: (self._processes[one.task], (one.listener or route).port) for route in routes for one in route.servers
        }

    async def _send_requests(self):
        """Report ten responses each second for each backend, as the proxies would."""
        while True:
            await asyncio.sleep(1)
            if self._manager.leads and self.is_deploying():
                counts = tuple(
                    (task, (10, 0, 0, 0) if one.build.is_good and port == one.build.port else (0, 0, 0, 10))
                    for task, (one, port) in self.backends().items()
                    if one.exit_code is None
                )
                self._manager.writer.ingress_activity.record(TrafficReport(compared=counts), (), self.cluster.view)

    # Hosts

    def program(self, role, build):
        has_check = role in ("worker", "db", NEIGHBOUR) or (role == "web" and self._shape.has_check)
        return {"image": f"{role}:{build}"} | ({"healthcheck": {"test": ["CMD", "true"]}} if has_check else {})

    def _is_late(self, image):
        return self.now() < self.published_at.get(_parse_image(image)[1].number, 0)

    async def _look_up(self, image):
        return TagLookup(image=image, code="image.registry.missing" if self.published_at and self._is_late(image) else "")

    def _behaviour_of(self, image):
        role, build = _parse_image(image)
        if build.kind == "unpullable" or self._is_late(image):
            return ImageBehaviour(missing=True)
        if role == "migrate":
            return ImageBehaviour(exits_after=MIGRATION_SECONDS, exit_code=int(build.kind == "bad-migration"))
        if role == "smoke":
            running = (one for one in self._processes.values() if one.role == "web" and one.exit_code is None)
            return ImageBehaviour(exits_after=1, exit_code=int(any(one.build.kind == "wrong" for one in running)))
        if role == "cron":
            return ImageBehaviour(exits_after=1)
        shape, has_check = self._shape, role != "web" or self._shape.has_check
        if role == "web" and shape.listens:
            is_deaf = shape.ignores_signal and build.number < self.first_build_with_init
            return _listening_behaviour(build, HEALTHY_SECONDS + shape.monitor, work_seconds=_NEVER if is_deaf else None)
        if build.kind == "crash":
            return ImageBehaviour(start_seconds=_NEVER * has_check, exits_after=1, exit_code=1)
        if build.kind == "early-crash":
            return ImageBehaviour(start_seconds=_NEVER * has_check, exits_after=1, exit_code=1, writes=False)
        if build.kind == "sick":
            lifetime = UNHEALTHY_SECONDS if shape.dialect == "swarm" else None
            return ImageBehaviour(start_seconds=_NEVER, exits_after=lifetime, exit_code=1)
        start, lag = HEALTHY_SECONDS * has_check, 3 * shape.on_docker * has_check
        watched = start + lag + shape.monitor
        lifetime = {"late-crash": watched - 1, "slow-crash": watched + 1}.get(build.kind)
        sockets = _sockets_of(build) if role == "web" and shape.has_route else None
        return ImageBehaviour(
            start_seconds=start, regular_check_seconds=lag, exits_after=lifetime, exit_code=1, sockets=sockets
        )

    def break_programs(self, role, seconds):
        """Kill the running processes of a role, and for `seconds` each new process of the same builds."""
        for process in self.processes():
            if process.role == role and process.exit_code is None:
                self._broken_until[role, process.build] = self.now() + seconds
                self.kill(process)

    def _on_start(self, host, container):
        role, build = _parse_image(container.image)
        is_broken = (role, build) in self.obstructed or self.now() < self._broken_until.get((role, build), 0)
        if is_broken:
            container.healthy_at += _NEVER * ("healthcheck" in self.program(role, build))
            self._loop.call_later(1, host.end, container, 137)
        never_serves = is_broken or build.kind in ("crash", "early-crash", "unreachable", "erroring")
        healthy_at = math.inf if never_serves else max(container.healthy_at, container.listens_at)
        process = Process(container.slot.partition("_")[0], role, build, self._hosts.index(host), healthy_at)
        process.slot, process.secret = self.slot_of(container), b"".join(container.secrets).decode()
        process.published = container.published
        process.data = container.volumes
        if self._shape.on_file_server and container.has_mounts:  # hosts have only their own disks
            process.data = (FILE_SERVER,)
        process.started_at = self.now()
        process.service = container.slot.partition(".")[0]
        self._processes[container.task_id] = process
        self.listener("started", process)

    async def _answer(self, controller, _handle, request, _addresses):
        """Answer the request of `x-stackd.ready`. A process that doesn't serve visitors answers 500."""
        process = self._processes[controller._context.id]
        is_serving = process.healthy_at <= self.now() and process.build not in self.erroring
        return ReadyAnswer(path=request.path, asked_at=request.asked_at, status=200 if is_serving else 500)

    def slot_of(self, container):
        return container.slot

    def _on_exit(self, _host, container):
        process = self._processes[container.task_id]
        process.exit_code = container.exit_code
        process.ended_at = self.now()
        if process.healthy_at > self.now():
            process.healthy_at = math.inf
        self.listener("exited", process)

    def processes(self):
        return list(self._processes.values())

    def shares_data(self, one, other):
        return have_common_files(one.data, other.data) and (one.node == other.node or one.data == (FILE_SERVER,))

    def writers_of(self, process):
        """Return the builds that have written to the data that a process mounts, in order."""
        if process.data == (FILE_SERVER,):
            users = (other for other in self.processes() if other.data == process.data)
            return [user.build for user in users if user.build.kind != "early-crash"]
        volumes = filter(None, map(self._hosts[process.node].volumes.get, process.data))
        return [_parse_image(image)[1] for volume in volumes for image in volume.writers]

    def kill(self, process):
        host = self._hosts[process.node]
        host.end(next(host.containers[task] for task, one in self._processes.items() if one is process), 137)

    async def set_drained(self, node, is_drained):
        await self.update_node(node, availability=Availability.DRAIN if is_drained else Availability.ACTIVE)

    async def update_node(self, node, **changes):
        await self._manager.writer.execute(UpdateNode(id=self.cluster.nodes[node].id, principal=_USER.principal, **changes))

    async def remove_node(self, node):
        await self._manager.writer.execute(RemoveNode(id=self.cluster.nodes[node].id, principal=_USER.principal, force=True))

    def is_cut_off(self, node):
        return not self.cluster.nodes[node].reachable

    def cut_off(self, node, seconds):
        self.cluster.nodes[node].cut_off(True)
        self._loop.call_later(seconds, self.cluster.nodes[node].cut_off, False)

    async def set_powered(self, node, is_powered):
        if is_powered:
            self.cluster.start_agent(self.cluster.nodes[node])
        else:
            await self.cluster.kill_agent(self.cluster.nodes[node])
            self.cluster.nodes[node].reboot()


def _sockets_of(build):
    return (ListeningSocket(port=build.port, address="127.0.0.1" if build.kind == "unreachable" else "0.0.0.0"),)


def _listening_behaviour(build, watched_seconds, work_seconds=None):
    lifetime = {"crash": 1, "late-crash": watched_seconds - 1, "slow-crash": watched_seconds + 1}.get(build.kind)
    return ImageBehaviour(
        sockets=_sockets_of(build), listen_seconds=HEALTHY_SECONDS, exits_after=lifetime, exit_code=1, work_seconds=work_seconds
    )


def _definition(container, settings):
    secrets = tuple(one.digest for one in container.secrets)
    return Definition(_parse_image(container.image)[1], settings.replicas, secrets, settings.max_crashes, container.env)


def _parse_image(image):
    if is_built_name(image):
        image = image.partition(":")[2].replace(".", ":")
    role, _, tag = image.partition(":")
    return role, Build.parse(tag)
