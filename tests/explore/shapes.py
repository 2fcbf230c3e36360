"""The shapes of stack that are explored, and the files that describe them."""

import json
from dataclasses import dataclass, replace
from itertools import product
from typing import NamedTuple

from tests.explore.application_stack import as_application
from tests.explore.pairwise import covering_rows

STACK, WEB, MIGRATION = "app", "app_web", "app_migrate"
SOURCE, STAGING = "production", "staging"
NEIGHBOUR = "blog"

NAMED, FOLDER, ANONYMOUS = "data:/srv", "/srv/db:/srv", "/srv"
"""The mounts of the three kinds of data."""

NESTED = "/srv/db/data:/srv/data"
"""A mount of files that `FOLDER` has too, at the same path."""

DATABASE = "data:/var/lib/postgresql/data"
"""A mount that is known to hold a database."""

FILE_SERVER_OPTIONS = {"driver_opts": {"type": "nfs", "o": "addr=192.0.2.5,rw", "device": ":/export/db"}}

DATABASE_LAYOUTS = ("removed", "renamed", "unmounted", "moved", "widened", "replaced")
"""What a commit can do to the service `db`, which begins as the stack's "own". It is moved to the stack `store`, widened to the
parent of a `NESTED` mount, or replaced, which is widened and renamed.
"""

DEFAULT_MONITOR_SECONDS = 5
DEADLINE_SECONDS = 25
HEAL_SECONDS = 25


class Build(NamedTuple):
    """One version of the application. `kind` says what is wrong with it, and `port` is where it listens."""

    number: int = 0
    kind: str = "good"
    port: int = 8000

    def __repr__(self):
        return f"v{self.number}-{self.kind}-{self.port}"

    @classmethod
    def parse(cls, text):
        number, _, rest = text.partition("-")
        kind, _, port = rest.rpartition("-")
        return cls(int(number[1:]), kind, int(port))

    @property
    def is_good(self):
        return self.kind == "good"

    @property
    def outlasts_monitor(self):
        return self.kind in ("good", "slow-crash")


class Release(NamedTuple):
    """What one commit asks for. `worker` is the build of a second service, and `partner` that of a second stack."""

    build: Build
    replicas: int
    worker: Build | None = None
    worker_name: str = "worker"
    secret: str = ""
    has_wrong_port: bool = False
    partner: Build | None = None
    database_setting: int = 0
    database: Build = Build()
    database_layout: str = "own"
    has_long_grace: bool = False

    def build_of(self, stack):
        return self.partner if stack == NEIGHBOUR else self.build

    def part(self, stack):
        """Return what the commit says about one stack."""
        if stack == NEIGHBOUR:
            return self.partner
        return self._replace(partner=None)

    @property
    def is_good(self):
        return self.build.is_good and not self.has_wrong_port and (self.worker is None or self.worker.is_good)

    @property
    def outlasts_monitor(self):
        return self.build.outlasts_monitor and not self.has_wrong_port and (self.worker is None or self.worker.is_good)


@dataclass(frozen=True)
class Shape:
    """A stack around the service `web`. The operations in `prelude` run before each sequence, to give it a history."""

    name: str
    replicas: int = 3
    is_global: bool = False
    one_per_node: bool = False
    order: str = "stop-first"
    failure_action: str = "pause"
    parallelism: int = 1
    delay: int = 0
    monitor: int = DEFAULT_MONITOR_SECONDS
    max_attempts: int = 0
    dialect: str = "swarm"
    fills_node: bool = False
    has_check: bool = True
    has_volume: bool = False
    shares_files: bool = False
    """`web` has a volume that `volumes.shared` lists."""
    lists_ports: bool = False
    """The stack has `public_ports`, and each later build of `web` brings a port that it doesn't list."""
    spans_nodes: bool = False
    """The networks reach all nodes, so that replicas in Compose's dialect may spread."""
    has_neighbour: bool = False
    reverts_together: bool = False
    """`.stackd.yaml` has `revert_group: all`."""
    has_partner: bool = False
    """The second stack is part of each release, whereas a neighbour is somebody else's."""
    is_applied: bool = False
    is_directory: bool = False
    names_commit: bool = False
    """Its pipeline runs `sync --wait` with `--commit`."""
    has_route: bool = False
    has_health_path: bool = False
    has_probes: bool = False
    """The nodes probe each other, and `web` may not run on the entry node."""
    has_proxy: bool = False
    """`web` is an inner tier of an application."""
    declares_request: bool = False
    """`web` has `x-stackd.ready`."""
    ignores_signal: bool = False
    """`web` ignores SIGTERM and keeps listening, until a release gives it `init`."""
    has_canary: bool = False
    has_worker: bool = False
    pauses_worker: bool = False
    """The worker has `failure_action: pause`."""
    shares_build: bool = False
    """A good release gives the worker the build of `web`."""
    has_database: bool = False
    has_migration: bool = False
    has_smoke_test: bool = False
    has_schedule: bool = False
    has_staging: bool = False
    promotion_seconds: int = 40
    promotes_commits: bool = False
    """`.stackd.yaml` has `promote: commit`."""
    has_rows: bool = False
    task_history: int = 0
    """If set, the number of task records that the cluster keeps for each replica."""
    data_mount: str = NAMED
    on_file_server: bool = False
    """The volume `data` is an NFS export."""
    releases_database: bool = False
    """The service `db` has `data_mount`, and commits change or rearrange it."""
    migrates_rows: bool = False
    is_declared: bool = False
    when_lost: str = ""
    is_usual: bool = False
    """The file has no update settings, so `order` and `failure_action` say what is expected of the defaults."""
    members: str = ""
    """The form of a replicated database: `slots` or `group`."""
    on_docker: bool = False
    is_built: bool = False
    """The source builds the images of the application, and has a builder."""
    has_auto_builder: bool = False
    reverts: bool = False
    heals: bool = False
    """`.stackd.yaml` has `self_heal`."""
    gate: str = ""
    window_period: int = 2
    """A deployment window is open in the last minute of each period of this many minutes."""
    prelude: tuple[str, ...] = ()
    triples: tuple[str, ...] = ()
    """If set, the shape offers only these operations, and the search tries all their triples."""

    @property
    def stacks(self):
        return (STACK, NEIGHBOUR) if self.has_partner else (STACK,)

    @property
    def is_generated(self):
        return self.name.split(".")[0] == "web"

    @property
    def on_failure(self):
        """Return the `on_failure` that the user has to set, or "" if the defaults do what `reverts` says."""
        if self.is_usual:
            return ""
        if not self.reverts:
            return "keep"
        return "revert" if self.has_data or self.failure_action != "rollback" else ""

    @property
    def has_data(self):
        return self.has_volume or self.has_rows

    @property
    def listens(self):
        """Return True if only its socket shows that `web` is ready."""
        return self.has_route and not self.has_check

    def files(self, release, program):
        """Return the files of a commit. `program(role, build)` returns the keys that make a service run that program."""
        stack = {"services": self.services(release, program)}
        if self.has_database or self.has_data or self.shares_files:
            stack["volumes"] = {"data": FILE_SERVER_OPTIONS if self.on_file_server else {}}
        store = self._add_database(stack, release, program) if self.releases_database else {}
        if self.members:
            stack = _as_members(stack["services"]["web"], self.members)
        if self.dialect != "swarm":
            stack["x-stackd"] = {"dialect": self.dialect}
            stack["services"] = {name: _restarted(one) for name, one in stack["services"].items()}
        if self.lists_ports:
            ports = (release.build.port, *range(9000, 9000 + release.build.number))
            stack["services"]["web"]["ports"] = [f"{port}:{port}" for port in ports]
            stack["x-stackd"] = stack.get("x-stackd", {}) | {"public_ports": [f"web:{release.build.port}"]}
        if self.has_proxy:
            stack = as_application(stack, release, program("proxy", Build()))
        if release.secret:
            stack["secrets"] = {"token": {"file": "./token"}}
            stack["services"]["web"]["secrets"] = ["token"]
        files = _as_built(stack["services"]) if self.is_built else {}
        files |= {f"{STACK}/stack.yaml": json.dumps(stack), ".stackd.yaml": json.dumps(self.settings())}
        files |= store
        if release.secret:
            files[f"{STACK}/token"] = release.secret
        if release.partner:
            files |= neighbour_files(program, release.partner)
        return files

    def _add_database(self, stack, release, program):
        """Put the database where the release wants it, and return the files of a second stack if that has it."""
        update = {"progress_deadline": f"{DEADLINE_SECONDS}s"}
        placement = {"constraints": ["node.labels.disk == true"]}
        database = program("db", release.database) | {"deploy": {"placement": placement}, "x-stackd": {"update": update}}
        if release.database_layout in ("widened", "replaced"):
            database["volumes"] = [FOLDER]
        elif release.database_layout != "unmounted":
            database["volumes"] = [self.data_mount]
        stack["volumes"] = {"data": FILE_SERVER_OPTIONS if self.on_file_server else {"name": "data"}}
        if release.database_layout == "moved":
            return {"store/stack.yaml": json.dumps({"services": {"db": database}, "volumes": stack["volumes"]})}
        if release.database_layout != "removed":
            stack["services"]["postgres" if release.database_layout in ("renamed", "replaced") else "db"] = database
        return {}

    def services(self, release, program):
        build, update = release.build, {"progress_deadline": f"{DEADLINE_SECONDS}s"}
        placement = {"constraints": ["node.labels.typo == true"]} if build.kind == "unplaceable" else {}
        job = {"deploy": {"mode": "replicated-job", "restart_policy": {"condition": "none"}}, "x-stackd": {"update": update}}
        web = program("web", build) | {"deploy": self._deploy(release.replicas, placement), "x-stackd": {"update": update}}
        services = {"web": web}
        if self.has_route:
            web["x-stackd"]["route"] = {"host": "app.test", "port": 80 if release.has_wrong_port else build.port, "tls": "off"}
        if self.declares_request:
            web["x-stackd"]["ready"] = "/up" if self.has_route else {"path": "/up", "port": build.port}
        if release.has_long_grace:
            web |= {"init": True, "stop_grace_period": "5m"}
        if self.has_data:
            web["volumes"] = [self.data_mount]
        if self.shares_files:
            web["volumes"] = ["data:/uploads"]
            web["x-stackd"]["volumes"] = {"shared": ["/uploads"]}
        if self.fills_node:
            web["deploy"]["resources"] = {"reservations": {"memory": "9G"}}
        if self.has_rows or self.has_probes:
            web["deploy"]["placement"]["constraints"].append("node.labels.disk != true")
        if self.has_rows and (self.data_mount == NAMED or self.is_declared):
            web["x-stackd"]["backup"] = {"schedule": "* * * * *", "keep": {"last": 1}}
        if self.is_declared:
            web["x-stackd"]["volumes"] = {"when_missing": "restore"}
        if self.when_lost:
            web["x-stackd"].setdefault("volumes", {})["when_lost"] = self.when_lost
        if self.has_data and self.data_mount == NAMED and not self.members:  # the witness gives each replica its own copy
            web["x-stackd"].setdefault("volumes", {})["per_node"] = ["/srv"]
        if self.migrates_rows:
            web["x-stackd"]["backup"]["before_update"] = True
            services["migrate"] = program("migrate", build) | job | {"depends_on": {"web": {"condition": "service_healthy"}}}
            services["client"] = program("client", build) | {"x-stackd": {"update": update}}
            services["client"]["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
        if self.has_canary:
            web["x-stackd"]["update"] = update | {"canary": {"time": "5s"}}
        if release.worker:
            services[release.worker_name] = program("worker", release.worker) | {"x-stackd": {"update": update}}
            if self.pauses_worker:
                services[release.worker_name]["deploy"] = {"update_config": {"failure_action": "pause"}}
        if self.has_migration:
            services["migrate"] = program("migrate", build) | job
            web["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
        if self.has_database:
            pinned = {"placement": {"constraints": ["node.labels.disk == true"]}}
            services["db"] = program("db", Build()) | {"volumes": ["data:/srv"], "deploy": pinned}
            services["migrate"]["depends_on"] = {"db": {"condition": "service_healthy"}}
        if self.has_smoke_test:
            services["smoke"] = program("smoke", Build()) | job | {"depends_on": {"web": {"condition": "service_healthy"}}}
            services["smoke"]["x-stackd"] = {"update": update, "run": "each-deploy"}
        if self.has_schedule:
            services["cron"] = program("cron", build) | {"deploy": {"mode": "replicated-job", "placement": placement}}
            services["cron"]["x-stackd"] = {"run": {"schedule": "* * * * *"}}
        return services

    def _deploy(self, replicas, placement):
        pace = {"order": self.order, "parallelism": self.parallelism}
        if self.monitor != DEFAULT_MONITOR_SECONDS:
            pace["monitor"] = f"{self.monitor}s"
        placement = {"constraints": ["node.labels.retired != true", *placement.get("constraints", ())]}
        if self.is_usual:
            return {"replicas": replicas, "placement": placement}
        return ({"mode": "global"} if self.is_global else {"replicas": replicas}) | {
            "placement": placement | ({"max_replicas_per_node": 1} if self.one_per_node else {}),
            "restart_policy": {"max_attempts": self.max_attempts},
            "update_config": pace | {"failure_action": self.failure_action, "delay": f"{self.delay}s"},
            "rollback_config": pace,
        }

    def settings(self):
        rules = {"approval": "manual"} if self.gate == "approval" else {}
        if self.gate == "window":
            minutes = range(self.window_period - 1, 20, self.window_period)
            rules = {"windows": [{"from": f"00:{minute:02}", "to": f"00:{minute + 1:02}"} for minute in minutes]}
        if self.has_staging:
            rules = {"environments": {STAGING: {}, SOURCE: rules}}
        if self.promotes_commits:
            rules |= {"promote": "commit"}
        if self.heals:
            rules |= {"self_heal": f"{HEAL_SECONDS}s"}
        if self.is_built:
            rules |= {"build": True}
        if self.on_failure:
            rules |= {"on_failure": self.on_failure}
        if self.reverts_together:
            rules |= {"revert_group": "all"}
        return rules


def _as_members(web, form):
    """Return a stack in which each replica of `web` has the volume data-NUMBER."""
    if form == "slots":
        return {"services": {"web": web}, "volumes": {"data": {"name": "data-{{.Task.Slot}}"}}}
    numbers = range(1, web["deploy"]["replicas"] + 1)
    web |= {"deploy": web["deploy"] | {"replicas": 1}, "x-stackd": {"update": web["x-stackd"]["update"] | {"group": "db"}}}
    services = {f"web-{one}".removesuffix("-1"): web | {"volumes": [f"data-{one}:/srv"]} for one in numbers}
    return {"services": services, "volumes": {f"data-{one}": {"name": f"data-{one}"} for one in numbers}}


def _as_built(services):
    """Replace each service's image with a `build` section, and return the Dockerfiles. Each has only that image's name."""
    files = {}
    for name, service in services.items():
        files[f"{STACK}/{name}/Dockerfile"] = service.pop("image")
        service["build"] = name
    return files


def _restarted(service):
    """Ask for the restarts that Compose's dialect doesn't give by default."""
    deploy = service.get("deploy", {})
    return service | {"deploy": deploy | {"restart_policy": {"condition": "any"} | deploy.get("restart_policy", {})}}


def neighbour_files(program, build, label="", volume=""):
    update = {"progress_deadline": f"{DEADLINE_SECONDS}s"}
    service = program(NEIGHBOUR, build) | {"deploy": {"labels": {"note": label}}, "x-stackd": {"update": update}}
    stack = {"services": {"site": service}}
    if volume:
        service["volumes"] = [f"{volume}:/data"]
        stack["volumes"] = {volume: {}}
    return {f"{NEIGHBOUR}/stack.yaml": json.dumps(stack)}


OPTIONS = {
    "docker": ("on_docker", True),
    "compose": ("dialect", "compose"),
    "start-first": ("order", "start-first"),
    "no-check": ("has_check", False),
    "single": ("replicas", 1),
    "by-two": ("parallelism", 2),
    "at-once": ("parallelism", 0),
    "delay": ("delay", 30),
    "monitor": ("monitor", 8),
    "rollback": ("failure_action", "rollback"),
    "continue": ("failure_action", "continue"),
    "revert": ("reverts", True),
    "volume": ("has_volume", True),
    "reserve": ("fills_node", True),
    "route": ("has_route", True),
    "apply": ("is_applied", True),
}
"""The words in the name of a generated shape, such as `web.docker.start-first`, and the field that each sets."""

MASKS = {
    OPTIONS["single"]: ("parallelism", "delay"),
    OPTIONS["at-once"]: ("delay",),
    OPTIONS["volume"]: ("order",),
    OPTIONS["reserve"]: ("order",),
    OPTIONS["continue"]: ("order", "parallelism", "monitor"),
}
"""The values that hide the effect of other fields."""


def _generate():
    values = {}
    for field, value in OPTIONS.values():
        values.setdefault(field, [getattr(Shape, field)]).append(value)
    for row in covering_rows(values, MASKS):
        yield Shape(".".join(("web", *(word for word, item in OPTIONS.items() if item in row.items()))), **row)


def _usual():
    """Yield the service that most people write, with and without a volume and Docker."""
    for volume, docker in product((False, True), repeat=2):
        name = "usual" + ".volume" * volume + ".docker" * docker
        expected = {} if volume else {"order": "start-first", **_RETURNS}
        options = {"has_volume": volume, "on_docker": docker}
        yield Shape(name, replicas=1, is_usual=True, has_route=True, has_check=False, **options, **expected)


def _application():
    parts = {"has_proxy": True, "has_worker": True, "shares_build": True, "has_migration": True, "has_database": True}
    expected = {"order": "start-first", "failure_action": "rollback", "reverts": True}
    return Shape("application", replicas=1, is_usual=True, has_check=False, **parts, **expected)


def _with_declared_request():
    """Yield a routed service and an inner tier that have `x-stackd.ready`."""
    usual = {"is_usual": True, "has_route": True, "has_check": False}
    expected = {"order": "start-first", "failure_action": "rollback", "reverts": True}
    operations = "erroring crash git-revert stack-rollback restart new-leader"
    yield _small("ready", operations, declares_request=True, **usual, **expected)
    yield replace(_application(), name="application.ready", declares_request=True)


def _with_other_mounts():
    """Yield a service with files on each kind of mount other than a local volume."""
    operations = "crash unplaceable unpullable scale-up"
    yield _small("files-nfs", operations, is_usual=True, has_volume=True, on_file_server=True)
    yield _small("files-folder", operations, is_usual=True, has_volume=True, data_mount=FOLDER)


def _with_released_database():
    """Yield stacks in which a second failed commit removes, renames, unmounts or moves the database."""
    operations = "database-crash database-removed database-renamed database-unmounted database-moved"
    for name, options in {"volume": {}, "nfs": {"on_file_server": True}, "folder": {"data_mount": FOLDER}}.items():
        yield _small(f"rearranged-{name}", operations, releases_database=True, is_usual=True, **_RETURNS, **options)
    operations = "database-crash database-removed database-widened database-widened-crash database-replaced"
    yield _small("rearranged-nested", operations, releases_database=True, is_usual=True, data_mount=NESTED, **_RETURNS)


def _with_usual_site():
    """Yield routed services whose reverts compare the two versions, and one whose grace period grows."""
    usual = {"is_usual": True, "has_route": True, "has_check": False}
    expected = {"order": "start-first", "failure_action": "rollback", "reverts": True}
    yield _small("compared", "worker-crash new-leader", has_worker=True, **usual, **expected)
    operations = "old-errors worker-crash new-leader"
    yield _small("compared.ready", operations, has_worker=True, declares_request=True, **usual, **expected)
    yield _small("grace", "longer-grace new-leader", has_volume=True, ignores_signal=True, **usual)


def _small(name, operations, **options):
    return Shape(name, triples=("good", *operations.split()), **({"replicas": 1} | options))


def _pair(name, operations, **options):
    operations = f"both-crash partner-crash partner-good {operations}"
    return _small(name, operations, has_partner=True, names_commit=True, **_RETURNS, **options)


def _pairs():
    """Yield each kind of pair with `revert_group: all`, and as NAME-alone without that setting."""
    built = {"is_built": True, "has_partner": True, "names_commit": True, **_RETURNS}
    releases = "crash both-crash broken-build partner-good stack-rollback"
    for shape in (
        _small("built", f"{releases} only-partner-crash registry-outage git-revert retry", has_migration=True, **built),
        _small("built-staged", f"{releases} partner-crash", has_staging=True, **built),
        _pair("pair", "both-good git-revert empty retry partner-rollback"),
        _pair("pair-window", "open-window", gate="window"),
        _pair("pair-approval", "approve retry", gate="approval"),
        _pair("pair-staged", "staging-only", has_staging=True),
    ):
        yield replace(shape, reverts_together=True)
        yield replace(shape, name=f"{shape.name}-alone")


def shape_named(name):
    """Return a listed shape, or `web` with any options. Raises ValueError."""
    if listed := SHAPES.get(name) or TWIN_SHAPES.get(name):
        return listed
    first, *words = name.split(".")
    if first != "web" or not set(words) <= OPTIONS.keys():
        names = ", ".join(one.name for one in (SHAPES | TWIN_SHAPES).values() if not one.is_generated)
        raise ValueError(f"unknown shape {name!r}: choose from {names}, or web followed by any of .{' .'.join(OPTIONS)}")
    return Shape(name, **dict(OPTIONS[word] for word in words))


_RETURNS = {"failure_action": "rollback", "reverts": True}
"""What stackd chooses for a service without data."""

_USUAL_DATABASE = {"is_usual": True, "has_volume": True, "data_mount": DATABASE}
_COMPOSE_DATABASE = {"replicas": 1, "has_rows": True, "dialect": "compose", "prelude": ("add-target", "save-cluster")}

_COMPOSE_REPLICAS = {"replicas": 3, "dialect": "compose", "on_docker": True, "order": "start-first", **_RETURNS}

_APPROVED = {"replicas": 1, "has_migration": True, "has_staging": True, "gate": "approval", "prelude": ("good", "approve")}

_PROBED = {"replicas": 1, "has_route": True, "has_probes": True, "failure_action": "rollback", "reverts": True}

SHAPES = {
    shape.name: shape
    for shape in (
        Shape("stop-first"),
        Shape("start-first", order="start-first", has_route=True),
        Shape("auto-rollback", replicas=2, failure_action="rollback", max_attempts=2, has_worker=True),
        Shape("docker", on_docker=True),
        Shape("one-per-node", one_per_node=True),
        Shape("global", is_global=True),
        Shape("pipeline", replicas=2, has_database=True, has_migration=True, has_smoke_test=True, **_RETURNS),
        Shape("scheduled", replicas=1, has_schedule=True),
        Shape("canary", replicas=2, order="start-first", has_route=True, has_canary=True),
        Shape("approval", **_APPROVED),
        Shape("approval-commits", promotes_commits=True, **_APPROVED),
        Shape("window", replicas=1, has_migration=True, gate="window", prelude=("good", "open-window")),
        Shape("data", replicas=1, has_rows=True, prelude=("add-target", "back-up", "save-cluster")),
        Shape("declared", replicas=1, has_rows=True, is_declared=True, prelude=("add-target", "back-up", "export")),
        Shape("migrated", replicas=1, has_rows=True, migrates_rows=True, reverts=True, prelude=("add-target", "good")),
        Shape(
            "moved-data", replicas=1, fills_node=True, has_rows=True, prelude=("add-target", "back-up", "save-cluster", "move")
        ),
        Shape("folder", data_mount=FOLDER, **_COMPOSE_DATABASE),
        Shape("anonymous", data_mount=ANONYMOUS, fills_node=True, **_COMPOSE_DATABASE),
        *_generate(),
        *_usual(),
        Shape("members", members="slots", has_volume=True),
        Shape("group", members="group", has_volume=True),
        _small("pausing", "crash crash-loop unlucky git-revert redeploy stack-rollback service-rollback update-crash"),
        _small("uploads", "scale-up crash new-leader", shares_files=True, order="start-first", **_RETURNS),
        _small("public-ports", "crash stack-rollback new-leader", lists_ports=True, **_RETURNS),
        _small("crowded", "crash kill-task new-leader", prelude=("drain", "activate"), spans_nodes=True, **_COMPOSE_REPLICAS),
        _small(
            "half-failing", "worker-crash git-revert stack-rollback", has_worker=True, pauses_worker=True, has_migration=True
        ),
        _small(
            "rolling-back",
            "crash unlucky git-revert readme empty redeploy retry rollback service-rollback",
            failure_action="rollback",
        ),
        _small(
            "reverting",
            "crash bad-service git-revert stack-rollback service-rollback update-good stop-worker",
            has_worker=True,
            shares_build=True,
            reverts=True,
            names_commit=True,
        ),
        _small(
            "returning",
            "shared-crash bad-service git-revert empty retry stack-rollback",
            has_worker=True,
            shares_build=True,
            failure_action="rollback",
            reverts=True,
            names_commit=True,
        ),
        _small(
            "migrating",
            "unlucky unlucky-migration git-revert readme empty retry stack-rollback",
            has_migration=True,
            **_RETURNS,
        ),
        _small("applying", "crash git-revert redeploy stack-rollback service-rollback", is_applied=True, **_RETURNS),
        _small("retrying", "unlucky redeploy retry stack-rollback", replicas=2, is_applied=True),
        _small(
            "directory",
            "crash new-leader directory-away directory-unmounted",
            is_directory=True,
            **_RETURNS,
        ),
        *_pairs(),
        _small(
            "builders",
            "lose-builder drain-builder cut-off-builder remove-builder interrupted-build return-node new-leader",
            is_built=True,
            has_auto_builder=True,
            on_docker=True,
            names_commit=True,
        ),
        _small(
            "database",
            "crash early-crash git-revert retry stack-rollback kill-task new-leader",
            **_USUAL_DATABASE,
        ),
        _small("healing", "crash update-good update-crash scale-by-hand service-rollback restart stop new-leader", heals=True),
        _small("healing-database", "crash update-good update-crash", heals=True, **_USUAL_DATABASE),
        _small("database-commit", "crash unlucky retry", names_commit=True, **_USUAL_DATABASE),
        _small("database-applied", "crash unlucky retry", is_applied=True, **_USUAL_DATABASE),
        _small(
            "short-history",
            "crash early-crash unplaceable unpullable kill-task",
            task_history=1,
            **_USUAL_DATABASE,
        ),
        _small("database-by-hand", "update-good update-crash sync readme scale-by-hand", **_USUAL_DATABASE),
        _small(
            "restored",
            "restore-cluster unpullable kill-task new-leader",
            has_rows=True,
            is_applied=True,
            is_usual=True,
            prelude=("save-cluster",),
        ),
        *_with_other_mounts(),
        *_with_released_database(),
        _application(),
        *_with_declared_request(),
        *_with_usual_site(),
        Shape("paths", order="start-first", **_PROBED),
        Shape("paths-volume", has_volume=True, is_applied=True, **_PROBED),
        _small("entries", "drain lose-node new-leader", replicas=3, order="start-first", has_route=True, has_health_path=True),
        _small(
            "leaving",
            "leave forced-leave rejoin choose restore-elsewhere new-leader",
            has_rows=True,
            when_lost="restore",
            prelude=("add-target", "back-up"),
        ),
    )
}

TWIN_SHAPES = {
    name: Shape(name, replicas=1, has_neighbour=True, names_commit=True, reverts_together="alone" not in name, **options)
    for name, options in {
        "twin": {},
        "twin-rollback": {"failure_action": "rollback"},
        "twin-revert": {"has_migration": True, **_RETURNS},
        "twin-staged": {"has_staging": True},
        "twin-applied": {"reverts": True, "is_applied": True},
        "twin-window": {"gate": "window", "window_period": 5, **_RETURNS},
        "twin-approval": {"gate": "approval", **_RETURNS},
        "twin-alone": {"has_migration": True, **_RETURNS},
        "twin-alone-staged": {"has_staging": True, **_RETURNS},
        "twin-alone-applied": {"is_applied": True, **_RETURNS},
        "twin-alone-window": {"gate": "window", "window_period": 5, **_RETURNS},
        "twin-alone-approval": {"gate": "approval", **_RETURNS},
        "twin-alone-built": {"is_built": True, **_RETURNS},
    }.items()
}
"""The shapes that have a second stack. Those with `alone` in their name have the default `revert_group`."""


MAIN_SHAPES = ("stop-first", "start-first", "pipeline")
"""The shapes on which sequences of more than two operations are enumerated."""
