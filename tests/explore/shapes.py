"""The shapes of stack that are explored, and the files that describe them."""

import json
from dataclasses import dataclass
from typing import NamedTuple

STACK, WEB, MIGRATION = "app", "app_web", "app_migrate"
SOURCE, STAGING = "production", "staging"

DEADLINE_SECONDS = 25
WINDOW_PERIOD_MINUTES = 2
"""A deployment window is open in the last minute of each such period."""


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


class Release(NamedTuple):
    """What one commit asks for. `worker` is the build of a second service, if there is one."""

    build: Build
    replicas: int
    worker: Build | None = None

    @property
    def is_good(self):
        return self.build.is_good and (self.worker is None or self.worker.is_good)


@dataclass(frozen=True)
class Shape:
    """A stack around the service `web`. The operations in `prelude` run before each sequence, to give it a history."""

    name: str
    replicas: int = 3
    is_global: bool = False
    one_per_node: bool = False
    order: str = "stop-first"
    failure_action: str = "pause"
    max_attempts: int = 0
    has_route: bool = False
    has_canary: bool = False
    has_worker: bool = False
    has_database: bool = False
    has_migration: bool = False
    has_smoke_test: bool = False
    has_schedule: bool = False
    has_staging: bool = False
    has_rows: bool = False
    migrates_rows: bool = False
    is_declared: bool = False
    on_docker: bool = False
    reverts: bool = False
    gate: str = ""
    prelude: tuple[str, ...] = ()

    def files(self, release, program):
        """Return the files of a commit. `program(role, build)` returns the keys that make a service run that program."""
        stack = {"services": self.services(release, program)} | (
            {"volumes": {"data": {}}} if self.has_database or self.has_rows else {}
        )
        return {f"{STACK}/stack.yaml": json.dumps(stack), ".stackd.yaml": json.dumps(self.settings())}

    def services(self, release, program):
        build, update = release.build, {"progress_deadline": f"{DEADLINE_SECONDS}s"}
        placement = {"constraints": ["node.labels.typo == true"]} if build.kind == "unplaceable" else {}
        job = {"deploy": {"mode": "replicated-job", "restart_policy": {"condition": "none"}}, "x-stackd": {"update": update}}
        web = program("web", build) | {"deploy": self._deploy(release.replicas, placement), "x-stackd": {"update": update}}
        services = {"web": web}
        if self.has_route:
            web["x-stackd"]["route"] = {"host": "app.test", "port": build.port, "tls": "off"}
        if self.has_rows:
            web["volumes"] = ["data:/srv"]
            web["deploy"]["placement"] = {"constraints": ["node.labels.disk != true", *placement.get("constraints", ())]}
            web["x-stackd"]["backup"] = {"schedule": "* * * * *", "keep": {"last": 1}}
        if self.is_declared:
            web["x-stackd"]["volumes"] = {"when_missing": "restore"}
        if self.migrates_rows:
            web["x-stackd"]["backup"]["before_update"] = True
            services["migrate"] = program("migrate", build) | job | {"depends_on": {"web": {"condition": "service_healthy"}}}
            services["client"] = program("client", build) | {"x-stackd": {"update": update}}
            services["client"]["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
        if self.has_canary:
            web["x-stackd"]["update"] = update | {"canary": {"time": "5s"}}
        if release.worker:
            services["worker"] = program("worker", release.worker) | {"x-stackd": {"update": update}}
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
        return ({"mode": "global"} if self.is_global else {"replicas": replicas}) | {
            "placement": placement | ({"max_replicas_per_node": 1} if self.one_per_node else {}),
            "restart_policy": {"max_attempts": self.max_attempts},
            "update_config": {"order": self.order, "failure_action": self.failure_action},
            "rollback_config": {"order": self.order},
        }

    def settings(self):
        rules = {"approval": "manual"} if self.gate == "approval" else {}
        if self.gate == "window":
            minutes = range(WINDOW_PERIOD_MINUTES - 1, 20, WINDOW_PERIOD_MINUTES)
            rules = {"windows": [{"from": f"00:{minute:02}", "to": f"00:{minute + 1:02}"} for minute in minutes]}
        if self.has_staging:
            rules = {"environments": {STAGING: {}, SOURCE: rules}}
        return rules | {"on_failure": "revert" if self.reverts else "keep"}


SHAPES = {
    shape.name: shape
    for shape in (
        Shape("stop-first"),
        Shape("start-first", order="start-first", has_route=True),
        Shape("auto-rollback", replicas=2, failure_action="rollback", max_attempts=2, has_worker=True),
        Shape("docker", on_docker=True),
        Shape("one-per-node", one_per_node=True),
        Shape("global", is_global=True),
        Shape("pipeline", replicas=2, has_database=True, has_migration=True, has_smoke_test=True, reverts=True),
        Shape("scheduled", replicas=1, has_schedule=True),
        Shape("canary", replicas=2, order="start-first", has_route=True, has_canary=True),
        Shape("approval", replicas=1, has_migration=True, has_staging=True, gate="approval", prelude=("good", "approve")),
        Shape("window", replicas=1, has_migration=True, gate="window", prelude=("good", "open-window")),
        Shape("data", replicas=1, has_rows=True, prelude=("add-target", "back-up", "save-cluster")),
        Shape("declared", replicas=1, has_rows=True, is_declared=True, prelude=("add-target", "back-up", "export")),
        Shape("migrated", replicas=1, has_rows=True, migrates_rows=True, reverts=True, prelude=("add-target", "good")),
        Shape("moved-data", replicas=1, has_rows=True, prelude=("add-target", "back-up", "save-cluster", "move")),
    )
}

MAIN_SHAPES = ("stop-first", "start-first", "pipeline")
"""The shapes on which sequences of more than two operations are enumerated."""
