"""The table of `x-stackd` keys. After a change, `make key-reference` updates the JSON schema and the reference."""

from __future__ import annotations

from functools import cache
from typing import Any

from stackd.spec.document import ServiceDocument
from stackd.spec.extension import kinds, structured
from stackd.spec.extension.key import ExtensionKey, Scope, Stored, ToAgent
from stackd.spec.stack import EXECUTORS, ServiceSettings, TaskSpec, UpdateOrder, WhenLost
from stackd.spec.stack.run import deployed_job_timeout, runs_on_each_deploy
from stackd.spec.stack.service import ORDER_KEYS, HostFolders, LogsAndCaches, Membership, OnFailure, UnlessData
from stackd.spec.stack.task import DOCKER_SOCKETS, WhenUnhealthy

SECTIONS = {"volumes": "Settings for the data in the service's volumes.", "update": "Additional update settings."}
"""The mappings that only group keys, with their descriptions. `Extension` has the fields of their keys side by side."""

EXTENSION_KEYS = (
    ExtensionKey(
        "executor",
        kinds.choice(*EXECUTORS),
        "[What runs the tasks](../specification/executors.md#tasks-as-processes). `container` runs the image on any node, and"
        " `docker` only on Docker Engine. `process` runs the command on the files of a node without Docker. `auto` runs the"
        " image on nodes with Docker, and the command on the others.",
        Stored("executor", record=TaskSpec, shown_as="executor"),
        scope=Scope.BOTH,
        default="",
    ),
    ExtensionKey(
        "fence",
        kinds.FLAG,
        "With `true`, a node that loses contact with the managers stops the service's tasks, so that [no task runs beside"
        " its replacement](../specification/semantics.md#17-agent).",
        Stored("fence", record=TaskSpec, shown_as="fence"),
        scope=Scope.BOTH,
        default=False,
    ),
    ExtensionKey(
        "hold_connections",
        kinds.FLAG,
        "While a service's only task is replaced, new TCP connections"
        " [wait](../specification/routes.md#requests-wait-for-the-next-task) for the next task. With `true`, connections to a"
        " [service without a route or published port](../specification/releases.md#inner-tiers) also wait until its new"
        " program listens. With `false`, connections are refused while no task serves.",
        Stored("holds_connections"),
        scope=Scope.BOTH,
    ),
    ExtensionKey(
        "on_failure",
        kinds.member_of(OnFailure),
        "With `revert-unless-data`, the service is [rolled back](../specification/releases.md#automatic-reverts) when a"
        " release of its stack fails, unless its new version may have changed its data.",
        Stored("on_failure"),
        scope=Scope.BOTH,
        default="keep",
    ),
    ExtensionKey(
        "pin_image",
        kinds.FLAG,
        "`true` [keeps the image's digest](../guides/images-and-registries.md#pin-an-image) until `image` changes.",
        Stored("pin_image"),
        scope=Scope.BOTH,
        default=False,
    ),
    ExtensionKey(
        "drain",
        kinds.member_of(UpdateOrder),
        "`start-first` starts a task's replacement before the task leaves a drained node.",
        Stored("drain_start_first", lambda service: service.extension.drain == UpdateOrder.START_FIRST),
        Stored("drain_stop_first", structured.opts_out_of_start_first_drain),
        scope=Scope.BOTH,
        default="",
        default_text="the update's `order`, [where safe](../specification/semantics.md#9-restarts)",
    ),
    ExtensionKey(
        "drain_time",
        kinds.DURATION,
        "How long a task may finish its connections before it gets the stop signal.",
        Stored("drain_time_ns", record=TaskSpec, shown_as="drain_time"),
        scope=Scope.BOTH,
        default="1s",
    ),
    ExtensionKey(
        "max_restart_delay",
        kinds.DURATION,
        "While a replica's tasks keep ending within a minute, the restart delay doubles up to this limit.",
        Stored("max_restart_delay_ns", to_agent=ToAgent.OPTIONAL_COPY),
        scope=Scope.BOTH,
        default="0s",
    ),
    ExtensionKey(
        "unhealthy",
        kinds.member_of(WhenUnhealthy),
        "What happens to a task whose health check fails. `replace` replaces the task. `keep` leaves it running without"
        " traffic, unless all of the service's tasks are unhealthy. Without this key, Swarm's dialect replaces the task, and"
        " Compose's dialect keeps it running with traffic.",
        Stored("unhealthy", record=TaskSpec),
        scope=Scope.BOTH,
        default_text="by dialect",
    ),
    ExtensionKey(
        "docker_socket",
        kinds.choice(*DOCKER_SOCKETS),
        "[What answers](../specification/docker.md#a-mounted-socket) on a mounted `/var/run/docker.sock`: the"
        " Docker-compatible API of the `cluster`, or the bare Docker `engine`.",
        Stored("docker_socket", record=TaskSpec),
        scope=Scope.BOTH,
        default="cluster",
        default_text="",
    ),
    ExtensionKey(
        "volumes.when_lost",
        kinds.member_of(WhenLost),
        "[What a task does](../guides/volumes-and-backups.md#data-that-may-be-lost) when the node with its data is down:"
        " `wait` for it, start `empty` elsewhere, or `restore` the last backup elsewhere.",
        Stored("when_lost", shown_as="when_lost"),
        scope=Scope.BOTH,
        default="wait",
    ),
    ExtensionKey(
        "volumes.when_missing",
        kinds.choice("empty", "restore"),
        "`restore` [restores the latest backup](../guides/volumes-and-backups.md#restore-when-missing) of a volume that has"
        " no data in the cluster.",
        Stored("restores_missing", structured.restores_missing),
        scope=Scope.BOTH,
        default="empty",
    ),
    ExtensionKey(
        "volumes.host_folders",
        kinds.member_of(HostFolders),
        "`local` keeps a task on the node that has its writable [bind"
        " mounts](../specification/volumes.md#host-folders-and-anonymous-volumes), as Compose's dialect does. `synced` lets"
        " the task move to another node, and means that you synchronize those folders yourself.",
        Stored("host_folders"),
        scope=Scope.BOTH,
        default_text="by dialect",
    ),
    ExtensionKey(
        "volumes.disposable",
        structured.ABSOLUTE_PATHS,
        "Paths in the container whose files may be lost when the task is replaced. stackd doesn't warn that these [files are"
        " outside volumes](../specification/volumes.md#files-outside-volumes), and doesn't keep the old container to save"
        " them.",
        Stored("disposable_paths", to_agent=ToAgent.OPTIONAL_COPY),
        scope=Scope.BOTH,
    ),
    ExtensionKey(
        "volumes.logs_and_caches",
        kinds.member_of(LogsAndCaches),
        "How to treat mounts at well-known [log and cache paths](../specification/volumes.md#logs-and-caches). `data`"
        " protects them like any other mount. `disposable` lets a task move without them, even with `host_folders: local`."
        " `shared` does the same, and also lets [the old and the new version use them at"
        " once](../specification/volumes.md#mounts-that-two-versions-share).",
        Stored("logs_and_caches"),
        scope=Scope.BOTH,
    ),
    ExtensionKey(
        "volumes.shared",
        structured.SHARED,
        "`true` declares that several tasks may [write to one directory](../specification/volumes.md#several-writers). A"
        " list of paths in the container, such as an uploads folder, names the mounts that [the old and the new version may"
        " use at once](../specification/volumes.md#mounts-that-two-versions-share).",
        Stored("shares_data"),
        Stored("shared_mounts", lambda service: structured.shared_paths(service.extension)),
        scope=Scope.BOTH,
        default=False,
    ),
    ExtensionKey(
        "volumes.per_node",
        structured.ABSOLUTE_PATHS,
        "The paths of `volumes.shared` for which replicas on different nodes may have [separate"
        " copies](../specification/volumes.md#replicas-that-share-files) of the files.",
        Stored("per_node_mounts"),
        scope=Scope.BOTH,
    ),
    ExtensionKey(
        "update.progress_deadline",
        kinds.DURATION,
        "A change fails if it replaces or starts no task for this long. This includes the creation of the service. `0s`"
        " waits forever.",
        Stored("ready_deadline_ns", structured.ready_deadline),  # `spec.deploy` also puts it into each `UpdateConfig`
        default="10m",
    ),
    ExtensionKey(
        "update.canary",
        structured.CANARY,
        "`true`, or [`tasks`, `time` and `then`](../specification/releases.md#canary-settings). Runs new tasks beside the old"
        " ones first, and updates only if they don't fail or answer with more errors.",
        Stored("canary"),
        default=False,
    ),
    ExtensionKey(
        "update.group",
        kinds.TEXT,
        "A name. The replicas of the stack's services with the same group are"
        " [members](../operations/high-availability.md#numbered-services) of one replicated system, and are stopped in turn."
        ' `""` is no group.',
        Stored("update_group"),
    ),
    ExtensionKey(
        "update.max_crashes",
        kinds.COUNT,
        "A service's first deployment fails once a replica has crashed this many times. Crashes count only after the"
        " services in `depends_on` have converged. The replica is still restarted afterwards.",
        Stored("max_crashes"),
        default=0,
        default_text="`0`: no limit",
    ),
    ExtensionKey(
        "update.switch_at_once",
        kinds.FLAG,
        "With `true`, the new task of a start-first update takes over [all new requests from the old"
        " task](../specification/routes.md#two-versions-during-a-release) once it has answered a request. With `false`, the"
        " two tasks share the requests.",
        Stored("switches_at_once"),
        default=False,
    ),
    ExtensionKey(
        "update.wait_for_ports",
        kinds.FLAG,
        "Normally, a new task is [ready](../specification/releases.md#when-a-task-is-ready) once it listens on the old"
        " task's ports. `false` turns that wait off. With `true`, stackd never [stops the old task to free a"
        " lock](../specification/releases.md#a-standby-that-waits-for-a-lock) for the new task, and the release of a [service"
        " without a route or published port](../specification/releases.md#inner-tiers) fails if it stops listening on its"
        " `expose` ports.",
        Stored("wait_for_ports"),
    ),
    ExtensionKey(
        "update.unless_data",
        kinds.subset_of(tuple(UnlessData)),
        "A list of settings to ignore if the service turns out to keep data in an anonymous volume, such as its image's"
        " `VOLUME`. It may name `update_config.order`, `rollback_config.order` and `update_config.failure_action`. The"
        " `defaults` line fills it in.",
        Stored("unless_data"),
        default=[],
    ),
    ExtensionKey(
        "update.finish_time",
        kinds.DURATION,
        "How long a task that was replaced start-first may finish its [requests in"
        " progress](../specification/routes.md#requests-in-progress).",
        Stored("finish_time_ns"),
        default="0s",
    ),
    ExtensionKey(
        "update.unless_silent",
        kinds.subset_of(ORDER_KEYS),
        "A list of settings to ignore for a replica that listens on no port, such as a worker, which then stops first. It"
        " may name `update_config.order` and `rollback_config.order`. The `defaults` line fills it in.",
        Stored("unless_silent"),
        default=[],
    ),
    ExtensionKey(
        "update.members",
        kinds.member_of(Membership),
        "Whether replicas wait for each other before they stop, as the members of a replicated database do. With `never`,"
        " they don't wait, whatever their data or `update.group`. With `with-data`, `update.group` applies only if they write"
        " more than [logs and caches](../specification/volumes.md#logs-and-caches).",
        Stored("members"),
    ),
    ExtensionKey(
        "run",
        structured.RUN,
        "When a job runs. `on-change` runs it when its definition changes, and `each-deploy` also when another service of"
        " the stack changes. `by-hand` leaves it to `stackd run`. A mapping with `schedule`, `time_zone` and `timeout` runs"
        " it [on a schedule](../specification/jobs.md) instead. To [limit a migration's"
        " time](../specification/releases.md#while-a-migration-runs), write `{schedule: on-change, timeout: 15m}`, or the"
        " same with `each-deploy`.",
        Stored("run"),
        Stored("each_deploy", lambda service: runs_on_each_deploy(service.extension.run)),
        Stored("job_timeout_ns", lambda service: deployed_job_timeout(service.extension.run), shown_as="x-stackd.run.timeout"),
        default="on-change",
    ),
    ExtensionKey(
        "backup",
        structured.BACKUP,
        "[Scheduled backups](../specification/volumes.md#backup-settings) of the service's volumes.",
        Stored("backup"),
        default={},
    ),
    ExtensionKey(
        "build_env_file",
        structured.BUILD_ENV_FILE,
        "A file in the build's context, such as `.env`, that gets [the stack's plain"
        " variables](../specification/builds.md#an-env-file).",
    ),
    ExtensionKey(
        "confirm",
        structured.CONFIRM,
        "[Ignored Compose keys](#services-that-were-deployed-with-a-key-ignored) that are to take effect now.",
        default=[],
    ),
    ExtensionKey(
        "route",
        structured.ROUTES,
        "The [host names](../specification/routes.md) that lead to the service, such as `app.example.com:8000`.",
        Stored("routes"),
        default=[],
        field="routes",
    ),
    ExtensionKey(
        "ready",
        structured.READY,
        "A [path that a new task must answer](../specification/releases.md#a-declared-request), such as `/up`. Without a"
        " route, give `path` and `port`: `{path: /up, port: 8000}`.",
        Stored("ready_path", to_agent=ToAgent.COMPUTED),
        Stored("ready_port", structured.ready_port, shown_as="x-stackd.ready.port"),
    ),
    ExtensionKey(
        "stops_before",
        kinds.NAMES,
        "A list of this service's direct or indirect dependencies, such as its database. If both have to stop, the"
        " dependency [waits until this service has"
        " stopped](../specification/releases.md#a-dependent-stops-before-its-database).",
        Stored("stops_before"),
        default=[],
    ),
    ExtensionKey(
        "omit",
        structured.OMIT,
        "Single [`ports` and `volumes`](#omit-a-port-or-a-mount) that are left out of the deployment.",
    ),
    ExtensionKey(
        "defaults",
        structured.DEFAULTS,
        '`"1.3"` or `"1.2"` fills in [safe values](compatibility.md#the-defaults-line) for omitted keys.',
        scope=Scope.STACK,
    ),
    ExtensionKey(
        "dialect",
        structured.DIALECT,
        "`compose` selects [Compose's rules](#dialects).",
        scope=Scope.STACK,
        default="swarm",
    ),
    ExtensionKey(
        "env_file",
        structured.ENV_FILE,
        "`compose` reads [env files](#environment) as Compose does.",
        scope=Scope.STACK,
        default="docker",
    ),
    ExtensionKey(
        "env_overrides",
        structured.ENV_OVERRIDES,
        "For each path under `env_file`, the file that [overrides it](#override-an-env-file).",
        scope=Scope.STACK,
        default={},
        field="",
    ),
    ExtensionKey(
        "public_ports",
        structured.PUBLIC_PORTS,
        "The only [ports that are published](#public-ports), each as `SERVICE:PORT`.",
        Stored("closed_ports", structured.closed_ports, shown_as="closed_ports"),
        scope=Scope.STACK,
        default_text="all",
    ),
    ExtensionKey(
        "rehearse",
        structured.REHEARSAL,
        "The [settings and schedule of rehearsals](../specification/volumes.md#rehearsals), which run a copy of the stack on"
        " its backups. An included file's `rehearse` applies only if the stack has none of its own.",
        Stored("rehearse", structured.rehearsal_of_backup),
        scope=Scope.STACK,
    ),
)
"""The keys, in the order in which `stackd config` prints them."""

STORED_FIELDS = tuple((key, stored) for key in EXTENSION_KEYS for stored in key.stored)


@cache
def keys_in(scope: Scope, section: str = "") -> tuple[ExtensionKey, ...]:
    """Return the keys that a file may set directly under `x-stackd`, or in one of its SECTIONS."""
    return tuple(key for key in EXTENSION_KEYS if scope in key.scope and key.section == section)


def extension_fields(service: ServiceDocument, record: type[ServiceSettings | TaskSpec]) -> dict[str, Any]:
    """Return the fields of `record` that a service sets with `x-stackd` keys."""
    fields = {}
    for key, stored in STORED_FIELDS:
        written = getattr(service.extension, key.field)
        if written == key.kind.absent or stored.record is not record:
            continue
        value = stored.compute(service) if stored.compute else key.kind.store(written)
        if value is not None:
            fields[stored.field] = value
    return fields
