"""A fake daemon client for CLI tests, and builders for the API views that it returns."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

import msgspec

from stackd import __version__
from stackd.api.cluster import (
    BACKUP,
    CHANGE_CERTIFICATES,
    CLUSTER_INFO,
    ISSUE_RESTRICTED_USER,
    JOIN_TOKEN,
    QUORUM,
    ROTATE_ROOT,
    ROTATE_TOKEN,
    SET_AUTOLOCK,
    UNLOCK_KEY,
    UPDATE_NODE,
    USERS,
    BackupPiece,
    IssuedUser,
    JoinTokenResponse,
    QuorumResponse,
    UnlockKeyResponse,
    Users,
)
from stackd.api.control.applications import APPLICATIONS, ApplicationState, ApplicationStatus, ApplicationView
from stackd.api.control.builders import SOURCE_WAITS, SourceWaits, SourceWaitsRequest, SourceWaitsView
from stackd.api.control.cluster_settings import UPDATE_CLUSTER
from stackd.api.control.commits import COMMIT_RESULT, CommitResultRequest, CommitResultView, CommitState
from stackd.api.control.logs import LOGS
from stackd.api.control.networks import CREATE_NETWORK, NETWORKS, Networks
from stackd.api.control.objects import (
    CONFIGS,
    CREATE_CONFIG,
    CREATE_SECRET,
    INSPECT_CONFIG,
    SECRETS,
    ConfigDetail,
    Configs,
    Secrets,
)
from stackd.api.control.plans import PLAN_ANY_LOSS, PLAN_NODE_LOSS, PLAN_SOURCE, LossReportView, NodeLossView
from stackd.api.control.revisions import EndingView, Remaining, RevisionChangeView, RevisionView
from stackd.api.control.service import (
    APPLY,
    DOWN,
    EVENTS,
    HISTORY,
    INSPECT,
    NODES,
    PAUSE,
    PLAN,
    REMOVE_SERVICE,
    ROLLBACK,
    SCALE,
    SERVICES,
    STACKS,
    STATUS,
    SYNC,
    TASKS,
    UPDATE,
    VERSION,
    WATCH,
    ApplyResponse,
    DownProgress,
    ListRequest,
    Nodes,
    Revisions,
    ServiceDetail,
    Services,
    Stacks,
    Tasks,
    VersionResponse,
)
from stackd.api.control.sources import SOURCES, SourcesView
from stackd.api.control.volumes import VOLUMES, Volumes
from stackd.api.node import PLAN_LEAVE_CLUSTER, LocalNodeView
from stackd.api.rpc import codec
from stackd.api.rpc.method import AnyMethod, Empty, Streaming, Unary
from stackd.api.transport.mtls import TlsMaterial
from stackd.api.views import (
    ClusterInfoView,
    ClusterView,
    ConfigView,
    EventView,
    LogLineView,
    NetworkView,
    NodeView,
    OutcomeView,
    PlanView,
    PortView,
    ProblemView,
    RolloutView,
    RootRotationView,
    SecretView,
    ServicePlanView,
    ServiceView,
    SourceView,
    StackView,
    StatusView,
    SubnetView,
    TaskView,
    UserView,
    VolumeView,
)
from stackd.api.views.volumes import LeavePlan
from stackd.base.errors import NotFound, StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.waiting import AFTER_FAULT

SILENCE_SECONDS = 30.0
"""Maximum time that a fake response stream with nothing to send blocks a test."""


def a_service(name: str = "shop_web", **fields: Any) -> ServiceView:
    """Build a converged service with three running tasks. `fields` override the defaults.

    Unless `outcome` is given, it is the one that a manager stores for a service in that state.
    """
    service = ServiceView(
        id="k3v5m1q0x8c2z7b4n6a9s1d3f",
        name=name,
        stack=name.partition("_")[0],
        mode="replicated",
        image="nginx:1.25",
        replicas=3,
        running=3,
        updated=3,
        converged=True,
        health="healthy",
        message="",
        ports=(),
        version=7,
        spec_version=5,
        spec_digest="0123456789abcdef",
        rollout=None,
        frozen="",
        override=False,
        revision="r1",
        created_at="2026-05-01T11:00:00.000Z",
        updated_at="2026-05-01T11:30:00.000Z",
    )
    service = msgspec.structs.replace(service, **fields)
    if "outcome" in fields or service.removing:
        return service
    return msgspec.structs.replace(service, outcome=_outcome_of(service))


def _outcome_of(service: ServiceView) -> OutcomeView:
    rollout = service.rollout or a_rollout("completed")
    rollback = ""
    if rollout.state == "rollback_completed":
        rollback = rollout.message or "rolled back to the previous spec"
    if service.frozen:
        return OutcomeView(state="failed", cause="frozen", message=f"{AFTER_FAULT}: {service.frozen}")
    if rollout.state in ("paused", "rollback_paused"):
        return OutcomeView(state="failed", cause="update-failed", message=rollout.message, crashes=service.failures)
    if service.converged:
        return OutcomeView(state="converged", rollback=rollback, has_converged=True)
    if service.health == "failed":
        return OutcomeView(state="failed", cause="not-restarted", message=service.message, crashes=service.failures)
    if service.refused:
        return OutcomeView(state="failed", cause="rejected", message=service.refused.reason)
    state = "waiting" if service.waits_for else "rolling"
    # Nothing ends a fake's rollout, so a command's own timeout has to.
    return OutcomeView(state=state, rollback=rollback, has_deadline=False, crashes=service.failures)


def an_ending(state: str) -> EndingView:
    """Build the ending of a deployment whose result so far is `state`, and that no revert follows."""
    is_unfinished = state in ("pending", "rolling")
    return EndingView(state=state, remaining=Remaining.DEPLOYMENT if is_unfinished else Remaining.NOTHING)


def some_services(services: Iterable[ServiceView], **fields: Any) -> Services:
    """Build a manager's list of services, with the ending that follows from their outcomes. `fields` override the defaults."""
    items = tuple(services)
    outcomes = [service.outcome for service in items if service.outcome is not None]
    if any(outcome.rollback for outcome in outcomes):
        state = "rolled_back"
    elif any(outcome.state == "failed" for outcome in outcomes):
        state = "failed"
    elif all(outcome.state == "converged" for outcome in outcomes):
        state = "converged"
    else:
        state = "rolling"
    return msgspec.structs.replace(Services(items=items, ending=an_ending(state)), **fields)


def a_problem(**fields: Any) -> ProblemView:
    """Build the API's problem report for a crash-looping shop_web task. `fields` override the defaults."""
    problem = ProblemView(
        level="act",
        kind="failing",
        follows_update=True,
        subject="shop_web",
        stack="shop",
        since="2026-05-01T11:59:00.000Z",
        what="shop_web.1 failed 3 times",
        why="task: non-zero exit (1)",
        evidence=("no such table: carts",),
        next="`stackd logs shop_web` shows its log",
    )
    return msgspec.structs.replace(problem, **fields)


def a_revision(**fields: Any) -> RevisionView:
    """Build the API view of a deployed revision that changed an image and has converged. `fields` override the defaults."""
    revision = RevisionView(
        id="r1",
        commit="8c0d2e1f9a7b4c5d6e7f",
        source="main",
        author="ann",
        subject="shop: web 1.26",
        principal="source:main",
        deployed_at="2026-05-01T11:58:00.000Z",
        finished_at="2026-05-01T11:58:07.000Z",
        duration_seconds=7.0,
        result="converged",
        message="all services have converged",
        stacks=("shop",),
        changes=(
            RevisionChangeView(
                service="shop_web",
                action="update",
                field="image",
                before="nginx:1.25",
                after="nginx:1.26",
                file="shop/stack.yaml",
                line=6,
            ),
            RevisionChangeView(service="shop_old", action="remove"),
        ),
        more_changes=0,
        kept=True,
    )
    return msgspec.structs.replace(revision, **fields)


def a_port(published: int = 8080, target: int = 80, mode: str = "ingress") -> PortView:
    return PortView(target=target, published=published, protocol="tcp", mode=mode)


def an_event(seq: int = 1, **fields: Any) -> EventView:
    """Build a `service.changed` event for shop_web. `fields` override the defaults; the stack is derived from the subject."""
    event = EventView(
        seq=seq,
        at="2026-05-01T11:59:00.000Z",
        kind="service.changed",
        subject="shop_web",
        stack="",
        message="scaled from 2 to 3",
        principal="local-user:ann",
    )
    event = msgspec.structs.replace(event, **fields)
    return msgspec.structs.replace(event, stack=event.subject.partition("_")[0])


def a_rollout(state: str, started_at: str = "2026-05-01T11:59:00.000Z", message: str = "") -> RolloutView:
    over = None if state in ("updating", "rollback_started") else "2026-05-01T11:59:30.000Z"
    return RolloutView(state=state, message=message, started_at=started_at, completed_at=over, total=3, done=1, failed=1)


def a_task(slot: int = 1, **fields: Any) -> TaskView:
    """Build a shop_web task that has been running for five minutes. `fields` override the defaults."""
    task = TaskView(
        id=f"{slot}aaaabbbbccccddddeeeeffff",
        name=f"shop_web.{slot}",
        service="shop_web",
        stack="shop",
        slot=slot,
        node="east",
        image="nginx:1.25",
        desired_state="running",
        state="running",
        message="",
        error="",
        exit_code=None,
        spec_version=5,
        container_id="c0ffee",
        pid=4242,
        created_at="2026-05-01T11:55:00.000Z",
        updated_at="2026-05-01T11:55:00.000Z",
    )
    return msgspec.structs.replace(task, **fields)


def a_stack(name: str = "shop", **fields: Any) -> StackView:
    stack = StackView(
        name=name,
        source="main",
        file="shop/stack.yaml",
        revision="8c0d2e1f9a7b6c5d",
        services=2,
        converged=True,
        health="healthy",
        sync="synced",
        message="",
        updated_at="2026-05-01T11:30:00.000Z",
    )
    return msgspec.structs.replace(stack, **fields)


def an_application(stack: StackView, **fields: Any) -> ApplicationView:
    """Build the application of `stack`, which has no site and no newer commit. `fields` override the defaults."""
    states = {"healthy": ApplicationState.LIVE, "progressing": ApplicationState.DEPLOYING, "failed": ApplicationState.FAILING}
    application = ApplicationView(
        **msgspec.structs.asdict(stack),
        state=states.get(stack.health, ApplicationState.DEGRADED),
        url="",
        live=None,
        newer=None,
        progress="",
        image_labels={},
    )
    return msgspec.structs.replace(application, **fields)


def a_source(**fields: Any) -> SourceView:
    source = SourceView(
        name="main",
        kind="git",
        location="https://git.example.org/ops.git",
        ref="main",
        path="stacks",
        revision="r1",
        label="8c0d2e1f9a7b6c5d",
        state="converged",
        seen="8c0d2e1f9a7b6c5d",
        seen_at="2026-05-01T11:59:50.000Z",
        error="",
        error_code="",
        held_prune=(),
    )
    return msgspec.structs.replace(source, **fields)


def a_status(**fields: Any) -> StatusView:
    status = StatusView(
        cluster_id="c1uster",
        version=__version__,
        leader="east",
        sync="synced",
        health="healthy",
        converged=True,
        sources=(a_source(),),
        stacks=(a_stack(),),
        nodes=1,
        nodes_ready=1,
    )
    return msgspec.structs.replace(status, **fields)


def a_node(**fields: Any) -> NodeView:
    node = NodeView(
        id="n0de5m1q0x8c2z7b4n6a9s1d3",
        hostname="east",
        state="ready",
        availability="active",
        role="manager",
        manager_status="leader",
        self_=True,
        executors=("docker", "process"),
        engine_version="20.10.24",
        os="linux",
        arch="x86_64",
        cpus=2.0,
        memory_bytes=8 * 1024**3,
        labels={"disk": "ssd"},
        tasks=3,
        message="",
        version=__version__,
    )
    return msgspec.structs.replace(node, **fields)


def a_cluster(**fields: Any) -> ClusterInfoView:
    """Build the info of a two-node cluster with a CA. `fields` override the defaults."""
    info = ClusterInfoView(
        cluster=some_settings(),
        leader="east",
        managers=("10.0.0.1:2377",),
        nodes=2,
        nodes_ready=2,
        autolock=False,
        root_digest="r00t",
        certificate_life_seconds=90 * 24 * 3600,
        rotation=None,
    )
    return msgspec.structs.replace(info, **fields)


def some_settings(**fields: Any) -> ClusterView:
    settings = ClusterView(id="c1uster", history_limit=5, rebalance_tasks=0, address_pools=("10.0.0.0/8",), subnet_bits=20)
    return msgspec.structs.replace(settings, **fields)


def a_rotation(*behind: str) -> RootRotationView:
    return RootRotationView(digest="r00t2", started_at="2026-05-01T11:59:00.000Z", behind=behind)


def a_local_node(state: str = "manager", **fields: Any) -> LocalNodeView:
    """Build the local node's view in the given state. `fields` override the defaults."""
    local_node = LocalNodeView(
        node_id="n0de5m1q0x8c2z7b4n6a9s1d3",
        cluster="c1uster",
        state=state,
        executor="process",
        advertise="10.0.0.1:2377",
        managers=("10.0.0.1:2377",),
        certificate_until="2026-07-30T12:00:00.000Z",
    )
    return msgspec.structs.replace(local_node, **fields)


def a_network(name: str = "shop_front", **fields: Any) -> NetworkView:
    """Build an overlay network with one service. `fields` override the defaults."""
    network = NetworkView(
        id="netw5m1q0x8c2z7b4n6a9s1d3",
        name=name,
        stack="shop",
        driver="overlay",
        state="ready",
        message="",
        subnets=(SubnetView(subnet="10.0.0.0/20", gateway="10.0.0.1", ip_range=""),),
        vxlan_id=4096,
        internal=False,
        attachable=False,
        ipv6=False,
        addresses=4,
        capacity=4093,
        services=("shop_web",),
        labels={},
        driver_options={},
        created_at="2026-05-01T11:55:00.000Z",
    )
    return msgspec.structs.replace(network, **fields)


def a_config(name: str = "shop_site", **fields: Any) -> ConfigView:
    config = ConfigView(
        id="c0nf5m1q0x8c2z7b4n6a9s1d3",
        name=name,
        stack="shop",
        state="ready",
        digest="0123456789abcdef0123456789abcdef",
        size_bytes=11,
        template="",
        services=("shop_web",),
        labels={},
        created_at="2026-05-01T11:55:00.000Z",
        updated_at="2026-05-01T11:59:00.000Z",
    )
    return msgspec.structs.replace(config, **fields)


def a_secret(name: str = "shop_password", **fields: Any) -> SecretView:
    secret = SecretView(
        id="secr5m1q0x8c2z7b4n6a9s1d3",
        name=name,
        stack="",
        state="ready",
        template="",
        driver="",
        services=("shop_db", "shop_web"),
        labels={"tier": "back"},
        created_at="2026-05-01T11:55:00.000Z",
        updated_at="2026-05-01T11:55:00.000Z",
    )
    return msgspec.structs.replace(secret, **fields)


def a_service_plan(name: str = "shop_web", action: str = "update", **fields: Any) -> ServicePlanView:
    plan = ServicePlanView(
        name=name,
        stack=name.partition("_")[0],
        action=action,
        changes=(),
        steps=(),
        replaced=0,
        created=0,
        removed=0,
        lowest_running=3,
        wanted=3,
        duration_seconds=0.0,
        placement={},
    )
    return msgspec.structs.replace(plan, **fields)


def a_plan(*services: ServicePlanView, **fields: Any) -> PlanView:
    changes = any(service.action != "unchanged" for service in services)
    return msgspec.structs.replace(
        PlanView(base_version=42, changes=changes, services=services, prune=(), known_level=FEATURE_LEVEL), **fields
    )


class MemoryStream:
    """A fake response stream. After its items it ends or, if `silent`, blocks until it is closed."""

    def __init__(self, items: Callable[[], Iterable[Any]], ended: threading.Event, *, silent: bool = False) -> None:
        self._items = items
        self._ended = ended
        self._silent = silent

    def __iter__(self) -> Iterator[Any]:
        yield from self._items()
        if self._silent:
            assert self._ended.wait(SILENCE_SECONDS), "the stream was not closed"

    def close(self) -> None:
        self._ended.set()


class MemoryDaemon:
    """A fake `stackd.api.transport.client.Client` that records requests and returns canned responses.

    `handlers` maps each method to a function of the request. Responses are round-tripped through the wire codec, so they are
    always valid messages. `pushed` holds the snapshots that `WATCH` sends; with `silent`, the stream then stays open.
    `node_polls` holds successive responses to `NODES`, followed by `node_list`. `rotations` likewise holds successive root
    rotation states.
    """

    def __init__(self) -> None:
        self.calls: list[tuple[AnyMethod, Any]] = []
        self.hosts: list[str] = []
        self.material: TlsMaterial | None = None
        self.failure: StackdError | None = None
        self.cluster_failure: StackdError | None = None
        self.silent = False
        self._ended = threading.Event()

        self.connected_node_id = ""
        self.apply_response = ApplyResponse(revision="r2", changed=True, services=())
        self.config_data = b"listen 80;\n"
        self.config_list: Sequence[ConfigView] = ()
        self.down_progress: Sequence[DownProgress] = ()
        self.event_list: Sequence[EventView] = ()
        self.local_node = a_local_node()
        self.info = a_cluster()
        self.issued = IssuedUser(certificate=b"certificate", roots=b"roots", managers=("10.0.0.1:2377",))
        self.key = ""
        self.log_lines: Sequence[LogLineView] = ()
        self.node_polls: list[Sequence[NodeView]] = []
        self.network_list: Sequence[NetworkView] = ()
        self.node_list: Sequence[NodeView] = ()
        self.backup_chunks: Sequence[bytes] = ()
        self.planned = a_plan()
        self.pushed: Sequence[Sequence[ServiceView]] = ()
        self.revision_list: Sequence[RevisionView] = ()
        self.rotations: list[RootRotationView | None] = []
        self.secret_list: Sequence[SecretView] = ()
        self.service_list: Sequence[ServiceView] = ()
        self.stack_list: Sequence[StackView] = ()
        self.state = a_status()
        self.task_list: Sequence[TaskView] = ()
        self.user_list: Sequence[UserView] = ()
        self.volume_list: Sequence[VolumeView] = ()

        self.handlers: dict[AnyMethod, Callable[[Any], Any]] = {
            VERSION: lambda _: VersionResponse(
                version=__version__, data_dir="/var/lib/stackd", pid=77, node_id=self.connected_node_id
            ),
            STATUS: lambda _: self.state,
            APPLICATIONS: lambda _: ApplicationStatus(
                status=self.state, applications=tuple(map(an_application, self.state.stacks))
            ),
            SOURCE_WAITS: self._source_waits,
            COMMIT_RESULT: self._commit_result,
            QUORUM: lambda _: QuorumResponse(voters=1, unreachable=(), fenced_services=()),
            PLAN_SOURCE: lambda _: self.planned,
            PLAN_NODE_LOSS: lambda asked: NodeLossView(node=asked.node, services=()),
            PLAN_ANY_LOSS: lambda _: LossReportView(nodes=()),
            APPLY: lambda _: self.apply_response,
            PLAN: lambda _: self.planned,
            SYNC: lambda _: self.state,
            SOURCES: lambda _: SourcesView(items=self.state.sources),
            EVENTS: lambda _: self.event_list,
            HISTORY: lambda _: Revisions(items=tuple(self.revision_list)),
            STACKS: lambda _: Stacks(items=tuple(self.stack_list)),
            SERVICES: self._services,
            WATCH: lambda _: [some_services(snapshot) for snapshot in self.pushed],
            TASKS: self._tasks,
            INSPECT: lambda asked: ServiceDetail(service=self._service(asked), spec={"container": {"image": "nginx:1.25"}}),
            SCALE: self._service,
            UPDATE: self._service,
            ROLLBACK: self._service,
            PAUSE: self._service,
            REMOVE_SERVICE: lambda asked: self._service(asked) and Empty(),
            NODES: lambda _: Nodes(items=tuple(self.node_polls.pop(0) if self.node_polls else self.node_list)),
            UPDATE_CLUSTER: lambda asked: some_settings(rebalance_tasks=asked.rebalance or 0),
            NETWORKS: lambda _: Networks(items=tuple(self.network_list)),
            VOLUMES: lambda _: Volumes(items=tuple(self.volume_list)),
            CONFIGS: lambda _: Configs(items=tuple(self.config_list)),
            SECRETS: lambda _: Secrets(items=tuple(self.secret_list)),
            INSPECT_CONFIG: lambda asked: ConfigDetail(config=a_config(asked.name), data=self.config_data),
            CREATE_NETWORK: lambda asked: a_network(asked.spec.name),
            CREATE_CONFIG: lambda asked: a_config(asked.name),
            CREATE_SECRET: lambda asked: a_secret(asked.name),
            LOGS: lambda _: [tuple(self.log_lines)],
            DOWN: lambda _: self.down_progress,
            CLUSTER_INFO: self._cluster_info,
            JOIN_TOKEN: lambda asked: JoinTokenResponse(token=f"STKN-1-{asked.role}", addresses=("10.0.0.1:2379",)),
            ROTATE_TOKEN: lambda asked: JoinTokenResponse(token=f"STKN-1-{asked.role}", addresses=("10.0.0.1:2379",)),
            UPDATE_NODE: lambda asked: next(node for node in self.node_list if node.id == asked.name),
            CHANGE_CERTIFICATES: lambda _: self.info,
            ROTATE_ROOT: lambda _: self.info,
            PLAN_LEAVE_CLUSTER: lambda _: LeavePlan(),
            SET_AUTOLOCK: lambda asked: UnlockKeyResponse(key="stackd-unlock-1-new" if asked.on else ""),
            UNLOCK_KEY: lambda _: UnlockKeyResponse(key=self.key),
            ISSUE_RESTRICTED_USER: lambda _: self.issued,
            USERS: lambda _: Users(items=tuple(self.user_list)),
            BACKUP: lambda _: [BackupPiece(data=piece) for piece in self.backup_chunks],
        }

    @property
    def requests(self) -> list[Any]:
        """Return the recorded requests in order. A call with an empty request is represented by its method."""
        return [method if request == Empty() else request for method, request in self.calls]

    def connect(self, *hosts: str, material: TlsMaterial | None = None, ssh: object = None) -> MemoryDaemon:
        self.hosts += hosts
        self.material = material
        return self

    def call[Q, A](self, method: Unary[Q, A], request: Q) -> A:
        self.calls.append((method, request))
        return self._round_trip(method, self._respond(method, request))

    def stream[Q, A](self, method: Streaming[Q, A], request: Q) -> MemoryStream:
        self.calls.append((method, request))
        return MemoryStream(
            lambda: (self._round_trip(method, item) for item in self._respond(method, request)),
            self._ended,
            silent=self.silent and method is WATCH,
        )

    def close(self) -> None:
        self._ended.set()

    def _respond(self, method: AnyMethod, request: Any) -> Any:
        assert isinstance(request, method.request)
        codec.decode(codec.encode_request(request), method.request)  # a daemon refuses a malformed request
        if self.failure is not None:
            raise self.failure
        if method in self.handlers:
            return self.handlers[method](request)
        return self.local_node if method.response is LocalNodeView else Empty()

    @staticmethod
    def _round_trip(method: AnyMethod, response: Any) -> Any:
        return codec.decode(codec.encode(response), method.response)

    def _services(self, asked: ListRequest) -> Services:
        found = [one for one in self.service_list if asked.stack in ("", one.stack)]
        return some_services((one for one in found if not asked.names or one.name in asked.names), index=1)

    def _source_waits(self, asked: SourceWaitsRequest) -> SourceWaits:
        items = (
            SourceWaitsView(
                name=source.name, builder=source.builder, error=source.error, error_code=source.error_code, waits=source.waits
            )
            for source in self.state.sources
            if source.name in asked.sources
        )
        return SourceWaits(items=tuple(items))

    def _commit_result(self, asked: CommitResultRequest) -> CommitResultView:
        """Report the state of the source as that of its newest commit."""
        source = next((source for source in self.state.sources if source.name == asked.source), None)
        if source is None:
            raise NotFound("source.unknown", f'no source named "{asked.source}"')
        commit = source.label
        state = CommitState(source.state or CommitState.PENDING)
        message = state.replace("_", " ")
        if source.hold is not None and source.hold.commit == source.seen:
            commit = source.seen
            state = CommitState.ROLLED_BACK
            message = f"rolled back to {source.label[:8]}"
        return CommitResultView(commit=commit, state=state, message=message, stacks=(), ending=an_ending(state))

    def _tasks(self, asked: ListRequest) -> Tasks:
        found = [task for task in self.task_list if asked.service in ("", task.service)]
        return Tasks(items=tuple(task for task in found if asked.history or task.desired_state == "running"))

    def _service(self, asked: Any) -> ServiceView:
        for service in self.service_list:
            if service.name == asked.name:
                return service
        raise NotFound("service.unknown", f'no service named "{asked.name}"')

    def _cluster_info(self, _: Empty) -> ClusterInfoView:
        if self.cluster_failure is not None:
            raise self.cluster_failure
        rotation = self.rotations.pop(0) if self.rotations else self.info.rotation
        return msgspec.structs.replace(self.info, rotation=rotation)
