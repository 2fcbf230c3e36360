"""The world and the operations of a whole application: proxy, web, worker, migration and database, without health checks."""

from typing import NamedTuple

from msgspec.structs import replace

from stackd.engine.state.routes.lookups import ENTRY_LABEL
from stackd.engine.state.routes.traffic import takes_traffic
from stackd.engine.state.status import ListeningSocket
from stackd.manager.networks.endpoints import memberships
from stackd.manager.networks.node_updates import NetworkDirectory
from stackd.net.desired_state import NetworkService
from stackd.net.overlay.load_balancer import chosen_members
from tests.explore.application_stack import DATABASE_PORT, PROXY_PORT
from tests.explore.operations import NO_TIMEOUT, accepted, commit, operation
from tests.explore.shapes import DEFAULT_MONITOR_SECONDS, STACK, Build
from tests.explore.simulated import SimulatedWorld, _parse_image
from tests.support.simulator.host import ImageBehaviour

LOAD_SECONDS = DEFAULT_MONITOR_SECONDS + 2
"""The time for which web and the database load. A crashing build exits then, so only its silence shows that it isn't ready."""

APPLICATION_OPERATIONS = {
    *("good", "crash", "unreachable", "unpullable", "bad-migration", "git-revert", "rollback", "stack-rollback"),
    *("shared-crash", "database-change", "shared-change", "restart", "restart-stack", "scale-up", "scale-down"),
    *("drain", "activate", "lose-node", "return-node", "kill-task", "new-leader", "stop", "start", "erroring"),
}
"""The operations that are tried on this shape."""


class VirtualIp(NamedTuple):
    """The processes to which nodes are told to send a service's connections, and whether a refused one is repeated."""

    backends: list
    waits: bool


class ApplicationWorld(SimulatedWorld):
    """It reports `routes_changed` for the virtual IPs too."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        for node in self.cluster.nodes:
            node.labels += ((ENTRY_LABEL, "on"),)

    def _wire_manager(self, writer, clock):
        self._view = lambda: writer.view
        self._networks = NetworkDirectory(writer.view)
        return super()._wire_manager(writer, clock)

    def _on_entry(self, writer, changes):
        self._routes.notice(changes)
        self._networks.notice(changes)
        super()._on_entry(writer, changes)
        if writer.is_leader:
            self.listener("routes_changed")

    def virtual_ip(self, role):
        view = self._view()
        service = view.service_named(f"{STACK}_{role}")
        endpoint = view.endpoints.get(service.id)
        waits = any(self._networks.services(address.network)[service.id].waits for address in endpoint.virtual)
        members = {
            task.id: replace(member, balanced=takes_traffic(view, task))
            for task in view.tasks_of_service(service.id)
            for member in memberships(view, task).values()
        }
        chosen = chosen_members(NetworkService(id=service.id, name=role, stack=STACK, members=tuple(members.values())))
        return VirtualIp([self._processes[member.task_id] for member in chosen], waits)

    def program(self, role, build):
        return {"image": f"{role}:{build}"}

    def _behaviour_of(self, image):
        role, build = _parse_image(image)
        if role == "migrate" or build.kind == "unpullable":
            return super()._behaviour_of(image)
        if role == "worker" and build.kind == "crash":
            return ImageBehaviour(sockets=(), exits_after=1, exit_code=1)
        if role == "worker" and build.kind == "sick":  # it fails after web has taken over
            return ImageBehaviour(sockets=(), start_seconds=3 * LOAD_SECONDS, exits_after=2 * LOAD_SECONDS, exit_code=1)
        if role == "worker":
            return ImageBehaviour(sockets=())
        if role == "proxy":
            return ImageBehaviour(sockets=(ListeningSocket(port=PROXY_PORT, address="0.0.0.0"),), listen_seconds=0.2)
        if build.kind == "crash":
            return ImageBehaviour(sockets=(), exits_after=LOAD_SECONDS, exit_code=1)
        port = DATABASE_PORT if role == "db" else build.port
        address = "127.0.0.1" if build.kind == "unreachable" else "0.0.0.0"
        return ImageBehaviour(sockets=(ListeningSocket(port=port, address=address),), listen_seconds=LOAD_SECONDS)


def application_operation(name, when=lambda run: True):
    return operation(name, lambda run: run.shape.has_proxy and when(run))


@application_operation("database-change")
async def change_database(run):
    await commit(run, run.release._replace(database_setting=len(run.commits)))


@application_operation("shared-change")
async def change_all_behind_the_proxy(run):
    """Replace the database, web and the worker in one commit, as a change of their common env file does."""
    build = Build(run.next_number())
    await commit(run, run.release._replace(build=build, worker=build, database_setting=len(run.commits)))


@application_operation("restart-stack", lambda run: not run.is_stopped)
async def restart_stack(run):
    await accepted(run, "restart", STACK, *NO_TIMEOUT)


def _with_broken_worker(run, kind):
    number = run.next_number()
    return run.release._replace(build=Build(number), worker=Build(number, kind))


@application_operation("new-password")
async def change_database_beside_broken_worker(run):
    await commit(run, _with_broken_worker(run, "crash")._replace(database_setting=len(run.commits)))


@application_operation("one-way")
async def migrate_beyond_old_web_beside_broken_worker(run):
    run.world.obstructed.add(("web", run.release.build))
    await commit(run, _with_broken_worker(run, "sick"))
