"""The types of values that only one `x-stackd` key takes. The larger ones have their readers in modules of their own."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable
from typing import Any

from msgspec.structs import asdict, replace

from stackd.base.errors import StackdError
from stackd.base.time import Duration
from stackd.spec.document import CanaryDocument, Extension, Located, OmitDocument, ServiceDocument
from stackd.spec.env.build_env import env_file_path
from stackd.spec.extension.backup import read_backup
from stackd.spec.extension.canary import read_canary
from stackd.spec.extension.confirm import CONFIRMABLE
from stackd.spec.extension.kinds import NAMES, Kind, choice, list_schema, sorted_list, subset_of
from stackd.spec.extension.rehearsal import read_rehearsal
from stackd.spec.extension.routes import read_routes
from stackd.spec.extension.run import read_run
from stackd.spec.load_context import COMPOSE_FORMAT, DIALECTS, DOCKER_FORMAT
from stackd.spec.nodes import Scalar, shortened
from stackd.spec.port_range import ServicePorts
from stackd.spec.ready import ReadyDocument, ready_path
from stackd.spec.stack import BackupSettings, Route, UpdateOrder
from stackd.spec.stack.canary import CanarySettings
from stackd.spec.stack.rehearsal import RehearsalSettings
from stackd.spec.stack.run import RunDocument, run_settings
from stackd.spec.syntax.durations import duration_text
from stackd.spec.syntax.port_ranges import ranges_of, service_ports, target_of
from stackd.spec.syntax.ports import LARGEST_PORT
from stackd.spec.yaml.value import Keys, Value

OMIT_KEYS = Keys(frozenset({"ports", "volumes"}))
READY_KEYS = Keys(frozenset({"path", "port"}))
MAX_PUBLIC_PORTS = 500
"""The most entries in one list. Each is compared with every port of its service."""


# Reading


def _read_omit(value: Value) -> OmitDocument:
    fields = value.fields(OMIT_KEYS)
    ports: list[Value] = fields.read("ports", Value.distinct_items, [])
    volumes: list[Value] = fields.read("volumes", Value.distinct_items, [])
    return OmitDocument(
        ports=tuple(Located(item.path, item.integer(1, LARGEST_PORT), item.node) for item in ports),
        volumes=tuple(Located(item.path, item.text(), item.node) for item in volumes),
    )


def _read_public_ports(value: Value) -> tuple[Located[ServicePorts], ...]:
    """Read `public_ports`. Without a value it is an empty list, so that removing its last line opens nothing."""
    if isinstance(value.node, Scalar) and value.node.value is None:
        return ()
    items = value.items()
    if len(items) > MAX_PUBLIC_PORTS:
        value.error("spec.limit.ports", f"{value.path} has more than {MAX_PUBLIC_PORTS} entries", "join them into ranges")
        return ()
    entries = []
    for item in items:
        text = item.scalar_text()
        if text is None:
            item.expected("SERVICE:PORT without a space, such as git:22")
        elif entry := item.checked(service_ports, text, None):
            entries.append(Located(item.path, entry, item.node))
    return tuple(entries)


def _read_ready(value: Value) -> ReadyDocument:
    """Read `ready`: a path, or a mapping with a path and a port."""
    if not value.is_mapping():
        return ReadyDocument(path=value.parsed(ready_path, ""))
    fields = value.fields(READY_KEYS)
    return ReadyDocument(
        path=fields.read("path", lambda field: field.parsed(ready_path, ""), ""),
        port=fields.read("port", lambda field: field.integer(1, LARGEST_PORT), 0),
    )


def _read_shared(value: Value) -> bool | tuple[str, ...]:
    """Read `volumes.shared`: a boolean, or a list of paths in the container."""
    if not value.is_list():
        return value.boolean()
    return tuple(posixpath.normpath(item.text()) for item in value.distinct_items())


def _read_absolute_paths(value: Value) -> tuple[str, ...]:
    return tuple(filter(None, (item.parsed(_container_path, "") for item in value.distinct_items())))


def _container_path(text: str) -> str:
    if not text.startswith("/"):
        message = f'"{shortened(text)}" is no absolute path in the container'
        raise StackdError("spec.value.form", message, hint="write the path as the warning names it, such as /app/thumbnails")
    return posixpath.normpath(f"/{text.lstrip('/')}")


def _check_env_overrides(value: Value) -> None:
    """Check `env_overrides`. The assembler takes it from the tree, because it needs it before it reads the earlier files."""
    for path in value.entries().values():
        path.text()


# Storing


def shared_paths(extension: Extension) -> tuple[str, ...]:
    """Return the paths that `volumes.shared` lists."""
    if not isinstance(extension.shared, tuple):
        return ()
    return tuple(sorted_list(extension.shared))


def opts_out_of_start_first_drain(service: ServiceDocument) -> bool:
    update = service.deploy.update_config
    if update is None or update.order != UpdateOrder.START_FIRST:
        return False
    return service.extension.drain == UpdateOrder.STOP_FIRST


def restores_missing(service: ServiceDocument) -> bool:
    return service.extension.when_missing == "restore" and service.extension.backup is not None


def closed_ports(service: ServiceDocument) -> tuple[str, ...]:
    return tuple(map(str, ranges_of(target_of(port.value) for port in service.extension.closed_ports)))


def ready_port(service: ServiceDocument) -> int:
    ready = service.extension.ready or ReadyDocument()
    return ready.port


def ready_deadline(service: ServiceDocument) -> Duration | None:
    """Return the `progress_deadline` of a service that declares a request."""
    ready = service.extension.ready or ReadyDocument()
    return service.extension.progress_deadline if ready.path else None


def rehearsal_of_backup(service: ServiceDocument) -> RehearsalSettings | None:
    return service.extension.rehearse if service.extension.backup else None


def _store_canary(canary: CanaryDocument) -> CanarySettings | None:
    if not canary.enabled:
        return None
    default = CanarySettings()
    return CanarySettings(
        tasks=canary.tasks or default.tasks, time_ns=canary.time or default.time_ns, waits=canary.then == "wait"
    )


def _store_routes(routes: Iterable[Located[Route]]) -> tuple[Route, ...]:
    return tuple(sorted({located.value for located in routes}, key=lambda route: (route.host, route.path)))


# Rendering


def _without_empty(**values: Any) -> dict[str, Any]:
    return {name: value for name, value in values.items() if value}


def _render_backup(backup: BackupSettings) -> dict[str, Any]:
    rendered = _without_empty(
        to=backup.to,
        schedule=backup.schedule,
        keep=_without_empty(**asdict(backup.keep)),
        before=backup.before,
        folders=list(backup.folders),
        before_update=backup.before_update,
    )
    if backup.skips_folders:
        rendered.setdefault("folders", [])
    if backup.stops:
        rendered["hold"] = "stop"
    if backup.time_zone != "UTC":
        rendered["time_zone"] = backup.time_zone
    return rendered


def _render_canary(canary: CanaryDocument) -> dict[str, Any] | bool:
    if not canary.enabled:
        return False
    return _without_empty(tasks=canary.tasks, time=canary.time and duration_text(canary.time), then=canary.then) or True


def _render_ready(ready: ReadyDocument) -> dict[str, Any] | str:
    if not ready.port:
        return ready.path
    return _without_empty(path=ready.path, port=ready.port)


def _render_rehearsal(rehearsal: RehearsalSettings) -> dict[str, Any]:
    return _without_empty(
        schedule=rehearsal.schedule,
        time_zone=rehearsal.time_zone,
        services=list(dict.fromkeys(rehearsal.services)),
        check=rehearsal.check,
        timeout=rehearsal.timeout_ns and duration_text(rehearsal.timeout_ns),
    )


def _render_routes(routes: Iterable[Located[Route]]) -> list[dict[str, Any]]:
    return [render_route(located.value) for located in routes]


def render_route(route: Route) -> dict[str, Any]:
    default = Route(host="", port=0)
    values = {name: value for name, value in asdict(route).items() if value != getattr(default, name)}
    values |= {name: list(value) for name, value in values.items() if isinstance(value, tuple)}
    if route.headers:
        values["headers"] = dict(route.headers)
    if auth := route.forward_auth:
        values["forward_auth"] = {"url": auth.url, "headers": list(auth.headers), **_without_empty(sign_in=auth.sign_in)}
    if timeout := values.pop("timeout_ns", 0):
        values["timeout"] = duration_text(timeout)
    return values


def _render_run(run: str | RunDocument) -> dict[str, Any] | str:
    if isinstance(run, str):
        return run
    rendered = _without_empty(schedule=run.schedule, time_zone=run.time_zone)
    if run.timeout is not None:
        rendered["timeout"] = duration_text(run.timeout)
    return rendered


def _read_version(value: Value) -> str:
    """Read any string or number. A number counts as written, so that 1.30 isn't 1.3."""
    node = value.node
    if not isinstance(node, Scalar) or node.value is None or isinstance(node.value, bool):
        value.expected("a version", "remove the key, which has no effect")
        return ""
    return node.value if isinstance(node.value, str) else node.written


def _render_shared(shared: bool | tuple[str, ...]) -> bool | list[str]:
    return shared if isinstance(shared, bool) else sorted_list(shared)


ABSOLUTE_PATHS = replace(NAMES, read=_read_absolute_paths, schema=list_schema({"type": "string", "pattern": r"^/|\$"}))
ACCEPTED_NAMES = replace(NAMES, render=None)
BACKUP = Kind(read_backup, render=_render_backup)
BASED_ON = Kind(Value.text, {"type": "string"}, absent="", render=None)
BUILD_ENV_FILE = Kind(lambda value: value.parsed(env_file_path, ""), absent="")
CANARY = Kind(read_canary, store=_store_canary, render=_render_canary)
CONFIRM = replace(subset_of(CONFIRMABLE), schema=list_schema(choice(*CONFIRMABLE).schema), render=list)
DEFAULTS = Kind(_read_version, {"type": ["string", "number"]}, absent="", render=None)
DIALECT = replace(choice(*DIALECTS), schema={"enum": [*DIALECTS, ""]}, render=None)  # it can't come from a variable
ENV_FILE = replace(choice(DOCKER_FORMAT, COMPOSE_FORMAT), render=None)
ENV_OVERRIDES = Kind(_check_env_overrides, render=None)
OMIT = Kind(_read_omit, render=None)
PUBLIC_PORTS = Kind(_read_public_ports, {"type": ["array", "null"], "items": {"type": "string"}}, render=None)
READY = Kind(_read_ready, store=lambda ready: ready.path, render=_render_ready)
REHEARSAL = Kind(read_rehearsal, render=_render_rehearsal)
ROUTES = Kind(read_routes, absent=(), store=_store_routes, render=_render_routes)
RUN = Kind(read_run, absent="", store=run_settings, render=_render_run)
SHARED = Kind(_read_shared, store=lambda shared: shared is True, render=_render_shared)
