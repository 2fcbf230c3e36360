"""Reads `x-stackd`, the extension section for settings that the Compose specification lacks.

Unlike other `x-` keys, it is validated: unknown keys are errors, and keys of unimplemented features get their own message.
"""

from __future__ import annotations

import posixpath

from msgspec.structs import replace

from stackd.spec.compose.keys import CONFIRMABLE
from stackd.spec.document import Extension, Located, OmitDocument
from stackd.spec.env.build_env import env_file_path
from stackd.spec.load_context import COMPOSE_FORMAT, DIALECTS, DOCKER_FORMAT
from stackd.spec.read import keys
from stackd.spec.read.amounts import duration
from stackd.spec.read.backup import read_backup
from stackd.spec.read.canary import read_canary
from stackd.spec.read.defaults import read_defaults
from stackd.spec.read.rehearsal import read_rehearsal
from stackd.spec.read.routes import read_routes
from stackd.spec.read.run import read_run
from stackd.spec.ready import ReadyDocument, ready_path
from stackd.spec.stack import EXECUTORS, Route, WhenLost
from stackd.spec.stack.service import ORDER_KEYS, HostFolders, LogsAndCaches, Membership, OnFailure, UnlessData
from stackd.spec.syntax.ports import LARGEST_PORT
from stackd.spec.volumes.docker_socket import DOCKER_SOCKETS
from stackd.spec.yaml.value import Fields, Value

_DRAIN_ORDERS = ("stop-first", "start-first")


def read_stack_extension(value: Value) -> Extension:
    """Read the top-level `x-stackd` section, which sets defaults for all services."""
    fields = value.fields(keys.STACK_EXTENSION)
    env_file = fields.read("env_file", lambda field: field.choice((DOCKER_FORMAT, COMPOSE_FORMAT)), "")
    if "env_overrides" in fields:  # only checked here: the assembler needs it before it reads the earlier files
        for path in fields["env_overrides"].entries().values():
            path.text()
    return replace(
        _common(fields),
        env_file=env_file,
        rehearse=fields.read("rehearse", read_rehearsal, None),
        defaults=fields.read("defaults", read_defaults, ""),
        dialect=fields.read("dialect", lambda field: field.choice(DIALECTS), ""),
    )


def read_service_extension(value: Value) -> Extension:
    fields = value.fields(keys.SERVICE_EXTENSION)
    update = fields.read("update", lambda field: field.fields(keys.UPDATE_EXTENSION), Fields({}))
    run = read_run(fields["run"]) if "run" in fields else ""
    backup = fields.read("backup", read_backup, None)
    none: tuple[Located[Route], ...] = ()
    routes = fields.read("route", read_routes, none)
    confirm = _confirmed_keys(fields["confirm"]) if "confirm" in fields else ()
    return replace(
        _common(fields),
        progress_deadline=update.read("progress_deadline", duration, None),
        canary=update.read("canary", read_canary, None),
        group=update.read("group", Value.text, None),
        members=update.read("members", lambda field: field.choice(tuple(Membership)), ""),
        max_crashes=update.read("max_crashes", Value.integer, None),
        switch_at_once=update.read("switch_at_once", Value.boolean, None),
        wait_for_ports=update.read("wait_for_ports", Value.boolean, None),
        unless_data=_unless_data(update["unless_data"]) if "unless_data" in update else (),
        finish_time=update.read("finish_time", duration, None),
        unless_silent=_unless_silent(update["unless_silent"]) if "unless_silent" in update else (),
        run=run,
        backup=backup,
        build_env_file=fields.read("build_env_file", lambda field: field.parsed(env_file_path, ""), ""),
        omit=fields.read("omit", _omit, None),
        routes=routes,
        confirm=confirm,
        ready=fields.read("ready", _ready, None),
        stops_before=fields.read("stops_before", Value.distinct_texts, None),
    )


def _omit(value: Value) -> OmitDocument:
    fields = value.fields(keys.OMIT_EXTENSION)
    ports: list[Value] = fields.read("ports", Value.distinct_items, [])
    volumes: list[Value] = fields.read("volumes", Value.distinct_items, [])
    return OmitDocument(
        ports=tuple(Located(item.path, item.integer(1, LARGEST_PORT), item.node) for item in ports),
        volumes=tuple(Located(item.path, item.text(), item.node) for item in volumes),
    )


def _ready(value: Value) -> ReadyDocument:
    """Read `ready`: a path, or a mapping with a path and a port."""
    if not value.is_mapping():
        return ReadyDocument(path=value.parsed(ready_path, ""))
    fields = value.fields(keys.READY)
    return ReadyDocument(
        path=fields.read("path", lambda field: field.parsed(ready_path, ""), ""),
        port=fields.read("port", lambda field: field.integer(1, LARGEST_PORT), 0),
    )


def _unless_data(value: Value) -> tuple[str, ...]:
    return tuple(item.choice(tuple(UnlessData)) for item in value.distinct_items())


def _shared(value: Value) -> bool | tuple[str, ...]:
    """Read `volumes.shared`: a boolean, or a list of paths in the container."""
    if not value.is_list():
        return value.boolean()
    return tuple(posixpath.normpath(item.text()) for item in value.distinct_items())


def _unless_silent(value: Value) -> tuple[str, ...]:
    return tuple(item.choice(ORDER_KEYS) for item in value.distinct_items())


def _confirmed_keys(value: Value) -> tuple[str, ...]:
    return tuple(item.choice(CONFIRMABLE) for item in value.distinct_items())


def check_object_extension(value: Value) -> None:
    """Validate the `x-stackd` section of a network, volume, config or secret. No keys are supported there yet."""
    value.fields(keys.OBJECT_EXTENSION)


def _common(fields: Fields) -> Extension:
    volumes = fields.read("volumes", lambda field: field.fields(keys.VOLUMES_EXTENSION), Fields({}))
    return Extension(
        executor=fields.read("executor", lambda field: field.choice(EXECUTORS), ""),
        fence=fields.read("fence", Value.boolean, None),
        hold_connections=fields.read("hold_connections", Value.boolean, None),
        on_failure=fields.read("on_failure", lambda field: field.choice(tuple(OnFailure)), ""),
        pin_image=fields.read("pin_image", Value.boolean, None),
        drain=fields.read("drain", lambda field: field.choice(_DRAIN_ORDERS), ""),
        drain_time=fields.read("drain_time", duration, None),
        max_restart_delay=fields.read("max_restart_delay", duration, None),
        docker_socket=fields.read("docker_socket", lambda field: field.choice(DOCKER_SOCKETS), ""),
        unhealthy=fields.read("unhealthy", lambda field: field.choice(("replace", "keep")), ""),
        when_lost=volumes.read("when_lost", lambda field: field.choice(tuple(WhenLost)), ""),
        when_missing=volumes.read("when_missing", lambda field: field.choice(("empty", "restore")), ""),
        host_folders=volumes.read("host_folders", lambda field: field.choice(tuple(HostFolders)), ""),
        logs_and_caches=volumes.read("logs_and_caches", lambda field: field.choice(tuple(LogsAndCaches)), ""),
        shared=volumes.read("shared", _shared, None),
    )
