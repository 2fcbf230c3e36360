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
        "`true` stops the tasks on a node that is cut off, so that [none runs twice](../specification/semantics.md#17-agent).",
        Stored("fence", record=TaskSpec, shown_as="fence"),
        scope=Scope.BOTH,
        default=False,
    ),
    ExtensionKey(
        "hold_connections",
        kinds.FLAG,
        "New TCP connections [wait](../specification/routes.md#requests-wait-for-the-next-task) for the next task. With"
        " `true`, they also wait while an [inner tier](../specification/releases.md#inner-tiers) loads. `false` refuses them"
        " while no task serves.",
        Stored("holds_connections"),
        scope=Scope.BOTH,
    ),
    ExtensionKey(
        "on_failure",
        kinds.member_of(OnFailure),
        "With `revert-unless-data`, the service [returns](../specification/releases.md#automatic-reverts) when a release of"
        " its stack fails, unless its new version may have changed its data.",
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
        "`replace` replaces a task whose health check fails. `keep` only withdraws its traffic, unless all of the service's"
        " tasks are unhealthy. Compose's dialect alone leaves it its traffic.",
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
        "`local` keeps a task on the node of its writable [host"
        " folders](../specification/volumes.md#host-folders-and-anonymous-volumes), as Compose's dialect does. `synced` lets"
        " it fail over, because you keep them in step.",
        Stored("host_folders"),
        scope=Scope.BOTH,
        default_text="by dialect",
    ),
    ExtensionKey(
        "volumes.disposable",
        structured.ABSOLUTE_PATHS,
        "Folders or files in the container that may be lost with it. They give no warning about [files outside"
        " volumes](../specification/volumes.md#files-outside-volumes), and no container is kept for them.",
        Stored("disposable_paths", to_agent=ToAgent.OPTIONAL_COPY),
        scope=Scope.BOTH,
    ),
    ExtensionKey(
        "volumes.logs_and_caches",
        kinds.member_of(LogsAndCaches),
        "`data` protects [logs and caches](../specification/volumes.md#logs-and-caches) like any other mount. `disposable`"
        " exempts them even from `host_folders: local`. `shared` also makes them [safe for two"
        " versions](../specification/volumes.md#mounts-that-two-versions-share).",
        Stored("logs_and_caches"),
        scope=Scope.BOTH,
    ),
    ExtensionKey(
        "volumes.shared",
        structured.SHARED,
        "`true` declares that several tasks may [write to one directory](../specification/volumes.md#several-writers). A list"
        " of paths in the container names the mounts that are [safe for two"
        " versions](../specification/volumes.md#mounts-that-two-versions-share).",
        Stored("shares_data"),
        Stored("shared_mounts", lambda service: structured.shared_paths(service.extension)),
        scope=Scope.BOTH,
        default=False,
    ),
    ExtensionKey(
        "volumes.per_node",
        structured.ABSOLUTE_PATHS,
        "The paths in `shared` at which replicas may have [separate"
        " copies](../specification/volumes.md#replicas-that-share-files).",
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
        "A first deployment fails at this crash of a replica, counted from when the services in `depends_on` have converged."
        " Restarts go on.",
        Stored("max_crashes"),
        default=0,
        default_text="`0`: no limit",
    ),
    ExtensionKey(
        "update.switch_at_once",
        kinds.FLAG,
        "With start-first, a task that has answered gets"
        " [all new requests of its predecessor](../specification/routes.md#two-versions-during-a-release)."
        " Otherwise the two share them. The `defaults` line sets it.",
        Stored("switches_at_once"),
        default=False,
    ),
    ExtensionKey(
        "update.wait_for_ports",
        kinds.FLAG,
        "`false` makes a new task [ready](../specification/releases.md#when-a-task-is-ready) without listening where its"
        " predecessor did. `true` rules out the [handover to a"
        " standby](../specification/releases.md#a-standby-that-waits-for-a-lock), and makes an [inner"
        " tier](../specification/releases.md#inner-tiers) owe its ports in `expose`.",
        Stored("wait_for_ports"),
    ),
    ExtensionKey(
        "update.unless_data",
        kinds.subset_of(tuple(UnlessData)),
        "Those of `update_config.order`, `rollback_config.order` and `update_config.failure_action` that don't apply if"
        " nodes keep an anonymous volume for the service, such as its image's `VOLUME`.",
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
        "Those of `update_config.order` and `rollback_config.order` that don't apply to a replica that listens on no port,"
        " such as a worker.",
        Stored("unless_silent"),
        default=[],
    ),
    ExtensionKey(
        "update.members",
        kinds.member_of(Membership),
        "`never`: the replicas don't wait for each other, whatever their data or group. `with-data`: their group applies"
        " only if they write more than [logs and caches](../specification/volumes.md#logs-and-caches).",
        Stored("members"),
    ),
    ExtensionKey(
        "run",
        structured.RUN,
        "For a job, `each-deploy` also runs it whenever another service of the stack changes. With `by-hand`, or a mapping"
        " with `schedule`, `time_zone` and `timeout`, no deployment runs it: see [Scheduled jobs](../specification/jobs.md)."
        " The exception is a `schedule` of `on-change` or `each-deploy`, which gives such a job a"
        " [`timeout`](../specification/releases.md#while-a-migration-runs).",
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
        "Direct or indirect dependencies that [wait for this"
        " service](../specification/releases.md#a-dependent-stops-before-its-database) if both stop.",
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
        "The [settings and schedule of rehearsals](../specification/volumes.md#rehearsals). A stack has one: its own, or else"
        " an included file's.",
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
