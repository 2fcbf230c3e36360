"""The table of `x-stackd` keys. After a change, `make key-reference` updates the JSON schema and the reference."""

from __future__ import annotations

from functools import cache
from typing import Any

from stackd.spec.document import ServiceDocument
from stackd.spec.extension import kinds, structured
from stackd.spec.extension.key import ExtensionKey, Scope, Stored, ToAgent
from stackd.spec.extension.mirror import MIRROR_SIZE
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
        "Whether a task runs in a container or [directly on the host](../specification/nodes.md#tasks-as-processes)."
        " `container` runs the image on any node, and `docker` only on nodes with Docker. `process` runs the `command`"
        " without the image. With `auto`, the choice depends on the node.",
        Stored("executor", record=TaskSpec, shown_as="executor"),
        scope=Scope.BOTH,
        default="container",
    ),
    ExtensionKey(
        "fence",
        kinds.FLAG,
        "With `true`, a node that loses contact with the managers stops the service's tasks, so that [no task runs beside"
        " its replacement](../specification/semantics.md#17-agent). Without the key, a [database on a file"
        " server](../specification/volumes.md#databases-on-a-file-server) waits for its node. Either value lets it fail over.",
        Stored("fence", record=TaskSpec, shown_as="fence"),
        scope=Scope.BOTH,
        default_text="`true` for a service with data and `when_lost: restore`",
    ),
    ExtensionKey(
        "hold_connections",
        kinds.FLAG,
        "Whether new TCP connections [wait](../specification/routes.md#requests-wait-for-the-next-task) while a service's"
        " only task is replaced. They wait unless you set `false`. For a service without a route or published port, `true`"
        " extends the wait from the new task's start until its program listens.",
        Stored("holds_connections"),
        scope=Scope.BOTH,
    ),
    ExtensionKey(
        "on_failure",
        kinds.member_of(OnFailure),
        "Whether the service is [rolled back with its stack](../specification/releases.md#automatic-reverts) when a release"
        " fails. `revert-unless-data` rolls it back, unless its new version may have changed its data. With `keep`, the"
        " service just follows its `update_config.failure_action`, as in Swarm.",
        Stored("on_failure"),
        scope=Scope.BOTH,
        default_text="`revert-unless-data`, or `keep` if you write `failure_action: pause` or `continue`",
    ),
    ExtensionKey(
        "pin_image",
        kinds.FLAG,
        "With `true`, new tasks [use the same image digest](../guides/images-and-registries.md#pin-an-image) until you"
        " change `image`, even if the tag moves. With `false`, deployments follow the tag, even if the service has data.",
        Stored("pin_image"),
        scope=Scope.BOTH,
        default_text="`true` for a service with data, and for the services of its stack with the same tag",
    ),
    ExtensionKey(
        "drain",
        kinds.member_of(UpdateOrder),
        "The order in which a task moves off a drained node. `start-first` starts the replacement before the old task"
        " stops, and `stop-first` afterwards.",
        Stored("drain_start_first", lambda service: service.extension.drain == UpdateOrder.START_FIRST),
        Stored("drain_stop_first", structured.opts_out_of_start_first_drain),
        scope=Scope.BOTH,
        default="",
        default_text="as `update_config.order`, with [exceptions such as volumes](../specification/semantics.md#9-restarts)",
    ),
    ExtensionKey(
        "drain_time",
        kinds.DURATION,
        "How long open connections get to finish before stackd sends their task the stop signal.",
        Stored("drain_time_ns", record=TaskSpec, shown_as="drain_time"),
        scope=Scope.BOTH,
        default="1s",
    ),
    ExtensionKey(
        "max_restart_delay",
        kinds.DURATION,
        "The limit for restart backoff. Each time a replica exits within a minute of its start, its restart delay doubles,"
        " up to this limit. `0s` turns backoff off.",
        Stored("max_restart_delay_ns", to_agent=ToAgent.OPTIONAL_COPY),
        scope=Scope.BOTH,
        default_text="`1m`, or `0s` if you write `restart_policy.delay`",
    ),
    ExtensionKey(
        "unhealthy",
        kinds.member_of(WhenUnhealthy),
        "What happens to a task whose health check fails. `replace` replaces the task. `keep` leaves it running, and sends"
        " its traffic to the healthy replicas, if there are any.",
        Stored("unhealthy", record=TaskSpec),
        scope=Scope.BOTH,
        default_text="depends on the [dialect](#dialects)",
    ),
    ExtensionKey(
        "docker_socket",
        kinds.choice(*DOCKER_SOCKETS),
        "The API that a task reaches if it [mounts `/var/run/docker.sock`](../specification/docker.md#a-mounted-socket)."
        " `cluster` is stackd's Docker-compatible API, and `engine` is the node's own Docker Engine.",
        Stored("docker_socket", record=TaskSpec),
        scope=Scope.BOTH,
        default="cluster",
    ),
    ExtensionKey(
        "volumes.when_lost",
        kinds.member_of(WhenLost),
        "[What a task does](../guides/volumes-and-backups.md#data-that-may-be-lost) when the node with its data is down:"
        " `wait` for that node, start `empty` elsewhere, or `restore` the last backup elsewhere.",
        Stored("when_lost", shown_as="when_lost"),
        scope=Scope.BOTH,
        default="wait",
    ),
    ExtensionKey(
        "volumes.mirror",
        MIRROR_SIZE,
        "Keeps the service's named volumes on two nodes, so that it survives the loss of one without losing a confirmed write."
        " The value is the room that both nodes reserve for these volumes together, such as `20GiB`. It can be from `128MiB`"
        " to `2TiB`, and can only grow.",
        Stored("mirror_bytes"),
        default_text="no mirror",
    ),
    ExtensionKey(
        "volumes.when_missing",
        kinds.choice("empty", "restore"),
        "How a volume starts if no node has its data: `empty`, or with [its latest"
        " backup](../guides/volumes-and-backups.md#restore-when-missing) (`restore`).",
        Stored("restores_missing", structured.restores_missing),
        scope=Scope.BOTH,
        default="empty",
    ),
    ExtensionKey(
        "volumes.host_folders",
        kinds.member_of(HostFolders),
        "Whether a task with a writable [bind mount](../specification/volumes.md#host-folders-and-anonymous-volumes) may"
        " move to another node. `local` keeps the task on its node. `synced` lets it move, so you must synchronize the folder"
        " between nodes yourself.",
        Stored("host_folders"),
        scope=Scope.BOTH,
        default_text="`local`",
    ),
    ExtensionKey(
        "volumes.disposable",
        structured.ABSOLUTE_PATHS,
        "Paths in the container whose files you don't need after the task is replaced. Such [files outside volumes]"
        "(../specification/containers.md) are discarded without a warning, and hold no release. Writes"
        " there don't make an [anonymous volume](../specification/volumes.md#anonymous-volumes) data.",
        Stored("disposable_paths", to_agent=ToAgent.OPTIONAL_COPY),
        scope=Scope.BOTH,
    ),
    ExtensionKey(
        "volumes.hides_image",
        structured.ABSOLUTE_PATHS,
        "Paths in the container whose kept [anonymous volume](../specification/volumes.md#anonymous-volumes) may hide the files"
        " that a new image has changed there. Without it, such a release asks.",
        Stored("hides_image_paths"),
        scope=Scope.BOTH,
    ),
    ExtensionKey(
        "volumes.logs_and_caches",
        kinds.member_of(LogsAndCaches),
        "Whether a task may move to another node and leave behind a mounted log or cache folder, such as `/app/logs`. See"
        " [the three values](#values-of-volumeslogs_and_caches).",
        Stored("logs_and_caches"),
        scope=Scope.BOTH,
        default_text="`disposable`, with [exceptions](../specification/volumes.md#logs-and-caches)",
    ),
    ExtensionKey(
        "volumes.shared",
        structured.SHARED,
        "The mounts that [the old and the new version may use at"
        " once](../specification/volumes.md#mounts-that-two-versions-share), as paths in the container, such as `[/uploads]`."
        " `true` instead of a list turns off the checks for [several tasks that write to one"
        " directory](../specification/volumes.md#several-writers).",
        Stored("shares_data"),
        Stored("shared_mounts", lambda service: structured.shared_paths(service.extension)),
        scope=Scope.BOTH,
        default=False,
    ),
    ExtensionKey(
        "volumes.per_node",
        structured.ABSOLUTE_PATHS,
        "Paths in the container, such as `[/uploads]`, at which each node may have [separate"
        " files](../specification/volumes.md#replicas-that-share-files). Replicas may then spread over several nodes, instead"
        " of running on one node to share those files.",
        Stored("per_node_mounts"),
        scope=Scope.BOTH,
    ),
    ExtensionKey(
        "volumes.prefer_git",
        structured.ABSOLUTE_PATHS,
        "Files or directories in the container, inside a [writable directory from"
        " git](../guides/deploy-from-git.md#writable-directories). If a commit and the program have both changed such a file,"
        " git's version replaces the program's, of which the node keeps a copy. Otherwise the commit waits.",
        Stored("prefer_git", record=TaskSpec),
        scope=Scope.BOTH,
    ),
    ExtensionKey(
        "update.progress_deadline",
        kinds.DURATION,
        "An update, or a service's first deployment, fails if no task is replaced or started for this long. `0s` waits"
        " forever.",
        Stored("ready_deadline_ns", structured.ready_deadline),  # `spec.deploy` also puts it into each `UpdateConfig`
        default="10m",
    ),
    ExtensionKey(
        "update.canary",
        structured.CANARY,
        "With `true`, an update first runs a new task beside the old tasks. The update continues only if the new task stays"
        " up and answers with no more errors than the old tasks. To adjust this trial, give a mapping of [canary"
        " settings](../specification/releases.md#canary-settings).",
        Stored("canary"),
        default=False,
    ),
    ExtensionKey(
        "update.group",
        kinds.TEXT,
        "A name for services of the stack that form [one replicated"
        " system](../operations/high-availability.md#numbered-services), such as `db1`, `db2` and `db3`. stackd stops the"
        ' replicas of a group in turn, rather than together. `""` means no group.',
        Stored("update_group"),
        default_text="the service's own name, if its replicas have data on their nodes",
    ),
    ExtensionKey(
        "update.max_crashes",
        kinds.COUNT,
        "A service's first deployment fails once a replica has crashed this many times. Crashes count only after the"
        " services in `depends_on` have converged. stackd keeps restarting the replica after the deployment has failed.",
        Stored("max_crashes"),
        default_text="`3` with `depends_on` or for the only service of a stack, otherwise `0`: no limit",
    ),
    ExtensionKey(
        "update.switch_at_once",
        kinds.FLAG,
        "With `true`, the new task of a start-first update takes over [all new requests from the old"
        " task](../specification/routes.md#two-versions-during-a-release) after its first response. With `false`, the two"
        " tasks share the requests.",
        Stored("switches_at_once"),
        default_text="`true`",
    ),
    ExtensionKey(
        "update.wait_for_ports",
        kinds.FLAG,
        "Whether an update [waits until the new task listens](#values-of-updatewait_for_ports) on the same ports as the old"
        " task. The update waits unless you set `false`.",
        Stored("wait_for_ports"),
    ),
    ExtensionKey(
        "update.unless_data",
        kinds.subset_of(tuple(UnlessData)),
        "Protects data in an anonymous volume, such as an image's `VOLUME`. If the service has such data, the settings that"
        " you list here return to Swarm's defaults, `stop-first` and `pause`. You can list `update_config.order`,"
        " `rollback_config.order` and `update_config.failure_action`.",
        Stored("unless_data"),
        default_text="those of these settings that stackd has chosen",
    ),
    ExtensionKey(
        "update.finish_time",
        kinds.DURATION,
        "In a start-first update, how long the old task gets to finish its [requests in"
        " progress](../specification/routes.md#requests-in-progress).",
        Stored("finish_time_ns"),
        default_text="`1m`, or `0s` with `drain_time` or `fence`",
    ),
    ExtensionKey(
        "update.unless_silent",
        kinds.subset_of(ORDER_KEYS),
        "Keeps a background worker's old and new task from running together. With `[update_config.order]`, a replica that"
        " listens on no port is always updated stop-first. Add `rollback_config.order` to cover rollbacks too.",
        Stored("unless_silent"),
        default_text="for a service behind a route, the orders that stackd has chosen",
    ),
    ExtensionKey(
        "update.members",
        kinds.member_of(Membership),
        "stackd stops replicas with data in turn, because they may form a replicated database. `never` lets this service's"
        " replicas stop together. `with-data` lets them stop together if they store only [logs and"
        " caches](../specification/volumes.md#logs-and-caches).",
        Stored("members"),
    ),
    ExtensionKey(
        "run",
        structured.RUN,
        "[When a job runs](#values-of-run): `on-change`, `each-deploy`, `by-hand`, or on a schedule.",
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
        "A path in the build context, such as `.env`. Before a build, stackd writes [the stack's unencrypted"
        " variables](../specification/builds.md#an-env-file) to this file.",
    ),
    ExtensionKey(
        "confirm",
        structured.CONFIRM,
        "A service that came from Swarm may [still ignore some Compose"
        " keys](#services-that-were-deployed-with-a-key-ignored), such as `network_mode`. List those keys here to apply them.",
        default=[],
    ),
    ExtensionKey(
        "route",
        structured.ROUTES,
        "The [host names](../specification/routes.md) that lead to the service, each with the container's port, such as"
        " `shop.example.org:8000`.",
        Stored("routes"),
        default=[],
        field="routes",
    ),
    ExtensionKey(
        "ready",
        structured.READY,
        "An HTTP path, such as `/up`. A new task is ready only once it [answers that"
        " path](../specification/releases.md#a-declared-request) with a status below 500. If the service has no route, give"
        " the port too: `{path: /up, port: 8000}`.",
        Stored("ready_path", to_agent=ToAgent.COMPUTED),
        Stored("ready_port", structured.ready_port, shown_as="x-stackd.ready.port"),
    ),
    ExtensionKey(
        "stops_before",
        kinds.NAMES,
        "Dependencies that must keep running [until this service has"
        " stopped](../specification/releases.md#a-dependent-stops-before-its-database). With `stops_before: [db]` on"
        " `worker`, a release that replaces both stops `worker` first. Indirect dependencies may be listed too.",
        Stored("stops_before"),
        default_text="its databases, unless it serves a route or starts first",
    ),
    ExtensionKey(
        "based_on",
        structured.BASED_ON,
        "The service whose [image, variables and mounts](#base-a-job-on-a-service) a job gets.",
    ),
    ExtensionKey(
        "omit",
        structured.OMIT,
        "Single [`ports` and `volumes`](#omit-a-port-or-a-mount) that are left out of the deployment.",
    ),
    ExtensionKey(
        "defaults",
        structured.DEFAULTS,
        "Has no effect. Any version is accepted.",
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
        "Maps an env file to a second file that [overrides its values](#override-an-env-file), as in `{.env:"
        " .env.production}`.",
        scope=Scope.STACK,
        default={},
        field="",
    ),
    ExtensionKey(
        "optional_variables",
        structured.ACCEPTED_NAMES,
        "Credentials that `environment` lists without a value, and that [may stay unset](#environment).",
        scope=Scope.STACK,
    ),
    ExtensionKey(
        "encrypted_configs",
        structured.ACCEPTED_NAMES,
        "Configs whose SOPS-encrypted file the program decrypts itself. Any other encrypted config is a"
        " [hazard](../specification/releases.md#hazards).",
        scope=Scope.STACK,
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
        "shared_names",
        kinds.NAMES,
        "The networks, secrets and configs that [all environments share](../guides/environments.md#stacks-that-use-each-other)."
        " Their names get no suffix.",
        scope=Scope.STACK,
    ),
    ExtensionKey(
        "unmirrored",
        kinds.NAMES,
        "The services whose [mirror may end](../specification/mirrors.md#ending-a-mirror) once they lack `volumes.mirror`.",
        scope=Scope.STACK,
    ),
    ExtensionKey(
        "inherits",
        kinds.NAMES,
        "The encrypted variables that an environment may [share with production](../guides/environments.md#overlays).",
        scope=Scope.STACK,
    ),
    ExtensionKey(
        "rehearse",
        structured.REHEARSAL,
        "The [settings and schedule of rehearsals](../specification/volumes.md#rehearsals), which run a copy of the stack on"
        " its backups. If an included file also sets `rehearse`, the main file wins.",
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
