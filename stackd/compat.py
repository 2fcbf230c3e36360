"""Aliases that keep the names of earlier releases importable from `stackd.api` and `stackd.spec`.

Programs use these two packages as a client and as a parser, so a module that moves or a name that changes gets a row here.
stackd itself uses only the current names. Aliases are resolved on first use, and cost nothing otherwise.
"""

from __future__ import annotations

import importlib
import pkgutil
import sys
from collections.abc import Sequence
from functools import partial
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Any

MOVED_MODULES = {
    "stackd.api.addresses": "stackd.api.transport.addresses",
    "stackd.api.backups": "stackd.api.control.backups",
    "stackd.api.calls": "stackd.api.rpc.router",
    "stackd.api.client": "stackd.api.transport.client",
    "stackd.api.codec": "stackd.api.rpc.codec",
    "stackd.api.dispatch": "stackd.api.agent.messages",
    "stackd.api.docker": "stackd.api.control.docker_api",
    "stackd.api.environments": "stackd.api.views.environments",
    "stackd.api.exec": "stackd.api.control.exec",
    "stackd.api.forward": "stackd.api.transport.forwarding",
    "stackd.api.gathering": "stackd.api.rpc.coalesce",
    "stackd.api.grpc_stream": "stackd.api.transport.agent_stream",
    "stackd.api.images": "stackd.api.local_images",
    "stackd.api.join": "stackd.api.transport.join_protocol",
    "stackd.api.local": "stackd.api.node",
    "stackd.api.locations": "stackd.api.transport.paths",
    "stackd.api.metering": "stackd.api.rpc.metrics",
    "stackd.api.method": "stackd.api.rpc.method",
    "stackd.api.names": "stackd.api.control.ingress",
    "stackd.api.nodes": "stackd.api.transport.node_client",
    "stackd.api.picture": "stackd.api.control.dashboard",
    "stackd.api.pushing": "stackd.api.control.images",
    "stackd.api.registries": "stackd.api.control.registries",
    "stackd.api.remote": "stackd.api.transport.remote_channel",
    "stackd.api.restore_views": "stackd.api.views.rehearsals",
    "stackd.api.revisions": "stackd.api.control.revisions",
    "stackd.api.route": "stackd.api.transport.leader_route",
    "stackd.api.run_views": "stackd.api.views.runs",
    "stackd.api.secure": "stackd.api.transport.mtls",
    "stackd.api.server": "stackd.api.transport.server",
    "stackd.api.sources": "stackd.api.control.sources",
    "stackd.api.stream": "stackd.api.rpc.stream",
    "stackd.api.swarm": "stackd.api.control.swarm_migration",
    "stackd.api.taskrequest": "stackd.api.agent.task_request",
    "stackd.api.volumework": "stackd.api.agent.volumes",
    "stackd.api.why": "stackd.api.control.why",
    "stackd.spec.block_io": "stackd.spec.stack.block_io",
    "stackd.spec.build_recipe": "stackd.spec.builds.recipe",
    "stackd.spec.canary": "stackd.spec.stack.canary",
    "stackd.spec.changes": "stackd.spec.diff.changes",
    "stackd.spec.compose_dialect": "stackd.spec.compose.dialect",
    "stackd.spec.compose_keys": "stackd.spec.compose.keys",
    "stackd.spec.constraints": "stackd.spec.syntax.constraints",
    "stackd.spec.contents": "stackd.spec.resolve.contents",
    "stackd.spec.cron": "stackd.spec.syntax.cron",
    "stackd.spec.decoding": "stackd.spec.yaml.decoding",
    "stackd.spec.depends_on": "stackd.spec.compose.depends_on",
    "stackd.spec.digest": "stackd.spec.stack.digest",
    "stackd.spec.docker_socket": "stackd.spec.volumes.docker_socket",
    "stackd.spec.dotenv": "stackd.spec.env.dotenv",
    "stackd.spec.encrypted": "stackd.spec.env.encrypted",
    "stackd.spec.encrypted_variables": "stackd.spec.env.encrypted_variables",
    "stackd.spec.entry_changes": "stackd.spec.diff.entry_changes",
    "stackd.spec.environment": "stackd.spec.env.env_file",
    "stackd.spec.hiding": "stackd.spec.stack.redact",
    "stackd.spec.host_paths": "stackd.spec.volumes.host_paths",
    "stackd.spec.hostpaths": "stackd.spec.volumes.host_paths",
    "stackd.spec.image_pin": "stackd.spec.stack.image_pin",
    "stackd.spec.implied_jobs": "stackd.spec.compose.implied_jobs",
    "stackd.spec.interpolate": "stackd.spec.env.interpolate",
    "stackd.spec.key_positions": "stackd.spec.diff.key_positions",
    "stackd.spec.labels": "stackd.spec.routing.basic_labels",
    "stackd.spec.lifecycle": "stackd.spec.compose.lifecycle",
    "stackd.spec.lookalikes": "stackd.spec.diagnostics.lookalikes",
    "stackd.spec.merge": "stackd.spec.overlays.merge",
    "stackd.spec.merge_tags": "stackd.spec.overlays.merge_tags",
    "stackd.spec.misplaced_variables": "stackd.spec.env.misplaced_variables",
    "stackd.spec.mount_targets": "stackd.spec.volumes.mount_targets",
    "stackd.spec.mounts": "stackd.spec.syntax.mounts",
    "stackd.spec.passwords": "stackd.spec.env.passwords",
    "stackd.spec.paste_artifacts": "stackd.spec.diagnostics.paste_artifacts",
    "stackd.spec.pasted": "stackd.spec.diagnostics.paste_artifacts",
    "stackd.spec.path_problems": "stackd.spec.diagnostics.path_problems",
    "stackd.spec.placed": "stackd.spec.diagnostics.path_problems",
    "stackd.spec.placeholders": "stackd.spec.env.placeholders",
    "stackd.spec.places": "stackd.spec.diff.key_positions",
    "stackd.spec.ports": "stackd.spec.syntax.ports",
    "stackd.spec.problems": "stackd.spec.diagnostics.problems",
    "stackd.spec.profiles": "stackd.spec.overlays.profiles",
    "stackd.spec.proxy_labels": "stackd.spec.routing.basic_labels",
    "stackd.spec.read.amounts": "stackd.spec.syntax.amounts",
    "stackd.spec.read.backup": "stackd.spec.extension.backup",
    "stackd.spec.read.canary": "stackd.spec.extension.canary",
    "stackd.spec.read.routes": "stackd.spec.extension.routes",
    "stackd.spec.read.run": "stackd.spec.extension.run",
    "stackd.spec.read.value": "stackd.spec.yaml.value",
    "stackd.spec.rebase": "stackd.spec.overlays.rebase",
    "stackd.spec.redact": "stackd.spec.stack.redact",
    "stackd.spec.rehearsal": "stackd.spec.stack.rehearsal",
    "stackd.spec.report": "stackd.spec.diagnostics.report",
    "stackd.spec.resolve.deploy": "stackd.spec.deploy",
    "stackd.spec.resolve.links": "stackd.spec.resolve.references",
    "stackd.spec.run": "stackd.spec.stack.run",
    "stackd.spec.scalars": "stackd.spec.yaml.scalars",
    "stackd.spec.shared_mounts": "stackd.spec.volumes.shared_mounts",
    "stackd.spec.shorthand": "stackd.spec.syntax.shorthand",
    "stackd.spec.source_map": "stackd.spec.diagnostics.source_map",
    "stackd.spec.sourcemap": "stackd.spec.diagnostics.source_map",
    "stackd.spec.surroundings": "stackd.spec.load_context",
    "stackd.spec.taken": "stackd.spec.overlays.merge_tags",
    "stackd.spec.tiers": "stackd.spec.routing.tiers",
    "stackd.spec.time_zones": "stackd.spec.syntax.time_zones",
    "stackd.spec.tree": "stackd.spec.yaml.tree",
    "stackd.spec.value": "stackd.spec.yaml.value",
    "stackd.spec.variables": "stackd.spec.env.variables",
    "stackd.spec.yaml_events": "stackd.spec.yaml.events",
    "stackd.spec.yaml_writer": "stackd.spec.yaml.writer",
    "stackd.spec.yamltext": "stackd.spec.yaml.writer",
}
"""Maps each module path of an earlier release to the module's current path."""

NOW_PACKAGES = {"stackd.api.control": "stackd.api.control.service"}
"""Former modules that are packages now, with the module that holds their content."""

SPLIT_MODULES = {
    "stackd.api.agent.messages": ("exec", "images", "logs", "networks", "swarm_migration", "volumes"),
    "stackd.api.control.service": ("cluster_settings", "file_keys", "logs", "methods", "networks", "objects", "volumes"),
}
"""Modules that were split, with the modules of the same package that have the rest of their names."""

RENAMED: dict[str, dict[str, str]] = {
    "stackd.api.agent.messages": {
        "Standing": "NodeConfig",
        "Renewal": "LeaseRenewal",
        "Settle": "NetworkBarrier",
        "Settled": "NetworkBarrierAck",
        "NetworkQuestion": "NetworkStatusRequest",
        "SwarmQuestion": "SwarmMigrationRequest",
        "SwarmAnswer": "SwarmMigrationResponse",
        "KNOWS_NETWORKS": "CLUSTER_NETWORKS_FEATURE",
        "SPANS_NETWORKS": "OVERLAY_FEATURE",
        "ENCRYPTS": "OVERLAY_ENCRYPTION_FEATURE",
        "LEADS_PORTS_ON": "ROUTING_MESH_FEATURE",
        "TAKES_NAMES": "INGRESS_FEATURE",
        "TAKES_NO_NAMES": "INGRESS_ERROR_PREFIX",
        "RUNS_COMMANDS": "EXEC_FEATURE",
        "OPENS_TASKS": "TASK_REQUESTS_FEATURE",
    },
    "stackd.api.agent.task_request": {"AnswerHead": "TaskResponseHead", "is_askable": "is_task_request"},
    "stackd.api.agent.volumes": {"MAKES_BACKUPS": "BACKUP_FEATURE", "Tidy": "ExpireSnapshots", "BackupMade": "BackupResult"},
    "stackd.api.cluster": {"several_nodes": "ambiguous_node_error"},
    "stackd.api.control.backups": {
        "BackupNews": "BackupProgress",
        "RestoreNews": "RestoreProgress",
        "MoveNews": "MoveProgress",
    },
    "stackd.api.control.dashboard": {
        "Picture": "DashboardSnapshot",
        "PictureNews": "DashboardDelta",
        "PICTURE": "WATCH_DASHBOARD",
        "PICTURE_METHODS": "DASHBOARD_METHODS",
        "news": "snapshot_delta",
        "table": "build_table",
        "amended": "update_table",
    },
    "stackd.api.control.docker_api": {"DockerAnswer": "DockerResponse"},
    "stackd.api.control.images": {"PUSHING_METHODS": "PUSHED_IMAGE_METHODS"},
    "stackd.api.control.ingress": {
        "NamesRoot": "IngressRootCa",
        "NAMES_ROOT": "INGRESS_ROOT_CA",
        "NAME_METHODS": "INGRESS_METHODS",
    },
    "stackd.api.control.revisions": {
        "GoBackRequest": "RollbackRevisionRequest",
        "GoneBack": "RollbackRevisionResponse",
        "GO_BACK": "ROLLBACK_REVISION",
    },
    "stackd.api.control.service": {
        "Caller": "stackd.api.rpc.method:Caller",
        "Failure": "stackd.api.rpc.codec:Failure",
        "Method": "stackd.api.rpc.method:Method",
    },
    "stackd.api.control.sources": {
        "TryNewsRequest": "NotificationTestRequest",
        "TryNewsView": "NotificationTestView",
        "ToldView": "NotificationResultView",
        "TRY_NEWS": "SEND_TEST_NOTIFICATION",
    },
    "stackd.api.control.swarm_migration": {"MOVES_STACKS": "SWARM_MIGRATION_FEATURE"},
    "stackd.api.rpc.coalesce": {"Newest": "CoalescingQueue"},
    "stackd.api.rpc.metrics": {"Called": "CallObserver", "Metered": "CallTimer"},
    "stackd.api.rpc.router": {"answers": "handles", "Everybody": "AllowAll", "Calls": "RpcRouter"},
    "stackd.api.transport.client": {
        "CALL_SECONDS": "stackd.api.rpc.method:CALL_SECONDS",
        "CHANGE_SECONDS": "stackd.api.node:CHANGE_SECONDS",
        "CLUSTER": "stackd.api.transport.first_release:CLUSTER",
        "NODE": "stackd.api.transport.first_release:NODE",
        "Incoming": "ResponseStream",
        "hush_grpc": "silence_grpc_logging",
    },
    "stackd.api.transport.forwarding": {"Forwarding": "LeaderForwarder"},
    "stackd.api.transport.join_protocol": {
        "ASK_SECONDS": "REQUEST_TIMEOUT_SECONDS",
        "RootAnswer": "RootResponse",
        "JoinAnswer": "JoinResponse",
        "Question": "AnyJoinRequest",
        "Answer": "AnyJoinResponse",
    },
    "stackd.api.transport.mtls": {
        "STREAMS_OF_PEOPLE": "USER_STREAMS_LIMIT",
        "RECONNECT_MOST_MS": "RECONNECT_MAX_MS",
        "CERTIFICATES_KNOWN": "CERTIFICATE_CACHE_SIZE",
    },
    "stackd.api.transport.node_client": {"ASK_SECONDS": "RESPONSE_TIMEOUT_SECONDS", "ask": "call_manager"},
    "stackd.api.transport.server": {"CallsFor": "RouterLookup"},
    "stackd.spec.assemble": {"MAX_ENV_BYTES": "stackd.spec.read.env_files:MAX_ENV_BYTES"},
    "stackd.spec.compose.keys": {
        "ADDRESS_KEYS": "stackd.spec.extension.confirm:ADDRESS_KEYS",
        "CONFIRMABLE": "stackd.spec.extension.confirm:CONFIRMABLE",
    },
    "stackd.spec.diff.changes": {
        "FIELDS_TOLD": "MAX_SUMMARY_FIELDS",
        "VALUES_TOLD": "MAX_SUMMARY_VALUE_LENGTH",
        "changes_in_words": "summarize_changes",
        "told_change": "summarize_change",
        "change_words": "format_change",
    },
    "stackd.spec.resolve.contents": {"MAX_CARRIED_BYTES": "MAX_TOTAL_BYTES"},
    "stackd.spec.syntax.cron": {"schedule_of": "parse_schedule", "zone_of": "load_time_zone"},
    "stackd.spec.deploy": {"word": "enum_or_default"},
    "stackd.spec.docker.body": {"said": "omit_empty"},
    "stackd.spec.env.dotenv": {"with_variable_files": "stackd.spec.env.variables:with_variable_files"},
    "stackd.spec.env.encrypted": {"check_legible": "reject_encrypted", "parted": "split_key"},
    "stackd.spec.env.env_file": {"literally": "literal_value_warning"},
    "stackd.spec.env.interpolate": {"SET_AGAIN": "ENCODING_HINT"},
    "stackd.spec.diff.key_positions": {"Place": "KeyPosition", "places_of": "key_positions"},
    "stackd.spec.load_context": {"Surroundings": "LoadContext"},
    "stackd.spec.diagnostics.lookalikes": {"stray": "find_in_syntax", "unmeant": "find_in_value", "advice": "hint_for"},
    "stackd.spec.overlays.merge": {"unsaid": "field_default"},
    "stackd.spec.overlays.merge_tags": {"taken_away": "tagged_paths", "without": "remove_path"},
    "stackd.spec.syntax.mounts": {"stays_on_its_node": "is_node_local"},
    "stackd.spec.load": {"MAX_PURE_CHARACTERS": "stackd.spec.yaml.events:MAX_PURE_CHARACTERS"},
    "stackd.spec.diagnostics.paste_artifacts": {"pasted": "find_pasted_line", "numbered": "has_line_number"},
    "stackd.spec.diagnostics.path_problems": {"PlacedProblems": "PathProblems"},
    "stackd.spec.routing.basic_labels": {"Labelled": "LabelRoutes"},
    "stackd.spec.read.container": {
        "address": "stackd.spec.syntax.shorthand:address",
        "read_name_servers": "stackd.spec.plain.kinds:ADDRESSES.read",
        "read_shm_size": "stackd.spec.plain.kinds:SIZE.read",
    },
    "stackd.spec.read.keys": {
        "BACKUP": "stackd.spec.extension.backup:BACKUP_KEYS",
        "BACKUP_KEEP": "stackd.spec.extension.backup:BACKUP_KEEP_KEYS",
        "CANARY": "stackd.spec.extension.canary:CANARY_KEYS",
        "RUN": "stackd.spec.extension.run:RUN_KEYS",
        "ROUTE": "stackd.spec.extension.routes:ROUTE_KEYS",
        "FORWARD_AUTH": "stackd.spec.extension.routes:FORWARD_AUTH_KEYS",
    },
    "stackd.spec.read.resources": {
        "cpu_list": "stackd.spec.syntax.shorthand:cpu_list",
        "read_cpuset": "stackd.spec.plain.kinds:CPU_LIST.read",
    },
    "stackd.spec.read.runtime_options": {
        "MAX_MICROSECONDS": "stackd.spec.plain.kinds:MAX_MICROSECONDS",
        "cgroup_rule": "stackd.spec.syntax.shorthand:cgroup_rule",
        "read_cgroup_rules": "stackd.spec.plain.kinds:CGROUP_RULES.read",
        "read_microseconds": "stackd.spec.plain.kinds:MICROSECONDS.read",
    },
    "stackd.spec.stack.redact": {"without_values": "redact_values"},
    "stackd.spec.resolve.references": {"Links": "ReferenceResolver", "brought": "with_packed_content"},
    "stackd.spec.syntax.shorthand": {"understood": "parse_or_default"},
    "stackd.spec.stack": {"USUAL_DRAIN_TIME": "DEFAULT_DRAIN_TIME"},
    "stackd.spec.template.functions": {"shown": "format_value"},
    "stackd.spec.templating": {"listens_where_told": "uses_task_port"},
}
"""Former names, by the current path of their module. The value is the new name, or `module:name` if it is defined elsewhere."""


def install() -> None:
    """Register the import hook that keeps old module paths and names importable, unless it is registered already."""
    if not any(isinstance(finder, _AliasFinder) for finder in sys.meta_path):
        sys.meta_path.insert(0, _AliasFinder())


class _AliasFinder:
    """Import hook for the stackd modules that have moved or contain renamed names. All other imports take their normal path."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name in MOVED_MODULES:
            return ModuleSpec(name, _MovedModuleLoader())  # type: ignore[arg-type]  # load_module is obsolete
        has_former_names = name in RENAMED or name in NOW_PACKAGES or name in SPLIT_MODULES
        if has_former_names and (spec := self._find_with_others(name, path)):
            # The loader runs the module's code in the object that `create_module` returns.
            spec.loader.create_module = lambda spec: _with_former_names(spec.name)  # type: ignore[union-attr, method-assign]
            return spec
        return None

    def _find_with_others(self, name: str, path: Sequence[str] | None) -> ModuleSpec | None:
        specs = (finder.find_spec(name, path) for finder in sys.meta_path if finder is not self)
        return next(filter(None, specs), None)


class _MovedModuleLoader:
    """Import loader that makes a moved module's old path refer to the same module object as its current path."""

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(MOVED_MODULES[module.__name__])


def _with_former_names(name: str) -> ModuleType:
    module = ModuleType(name)
    vars(module)["__getattr__"] = partial(_resolve, name)
    return module


def _resolve(module: str, name: str) -> Any:
    """Return the object that an earlier release exported from `module` as `name`. Raises AttributeError."""
    if current := RENAMED.get(module, {}).get(name):
        return pkgutil.resolve_name(current if ":" in current else f"{module}:{current}")
    if module in NOW_PACKAGES and name == "__all__":
        return list(_public_names(NOW_PACKAGES[module]))
    if module in SPLIT_MODULES and name == "__all__":
        return list(_public_names(module))
    if module in SPLIT_MODULES and not name.startswith("_") and name in (names := _public_names(module)):
        return names[name]
    if module in NOW_PACKAGES and not name.startswith("_") and find_spec(f"{module}.{name}") is None:
        return getattr(importlib.import_module(NOW_PACKAGES[module]), name)
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


def _public_names(module: str) -> dict[str, Any]:
    """Collect the public names of a module, and of those that were split from it."""
    package = module.rpartition(".")[0]
    parts = [f"{package}.{part}" for part in SPLIT_MODULES.get(module, ())]
    names: dict[str, Any] = {}
    for path in (*parts, module):
        names |= vars(importlib.import_module(path))
    return {name: value for name, value in names.items() if not name.startswith("_")}
