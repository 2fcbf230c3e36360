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
from importlib.machinery import ModuleSpec, PathFinder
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
    "stackd.api.revisions": "stackd.api.control.revisions",
    "stackd.api.route": "stackd.api.transport.leader_route",
    "stackd.api.secure": "stackd.api.transport.mtls",
    "stackd.api.server": "stackd.api.transport.server",
    "stackd.api.sources": "stackd.api.control.sources",
    "stackd.api.stream": "stackd.api.rpc.stream",
    "stackd.api.swarm": "stackd.api.control.swarm_migration",
    "stackd.api.taskrequest": "stackd.api.agent.task_request",
    "stackd.api.volumework": "stackd.api.agent.volumes",
    "stackd.api.why": "stackd.api.control.why",
    "stackd.spec.resolve.deploy": "stackd.spec.deploy",
}
"""The current module for each former module path."""

NOW_PACKAGES = {"stackd.api.control": "stackd.api.control.service"}
"""Former modules that are packages now, with the module that holds their content."""

RENAMED: dict[str, dict[str, str]] = {
    "stackd.api.transport.client": {
        "CALL_SECONDS": "stackd.api.rpc.method:CALL_SECONDS",
        "CHANGE_SECONDS": "stackd.api.node:CHANGE_SECONDS",
        "CLUSTER": "stackd.api.transport.first_release:CLUSTER",
        "NODE": "stackd.api.transport.first_release:NODE",
    },
    "stackd.api.control.service": {
        "Caller": "stackd.api.rpc.method:Caller",
        "Failure": "stackd.api.rpc.codec:Failure",
        "Method": "stackd.api.rpc.method:Method",
    },
}
"""Former names, by the current path of their module. The value is the new name, or `module:name` if it is defined elsewhere."""


def install() -> None:
    """Register the import hook that resolves the aliases, unless it is registered already."""
    if not any(isinstance(finder, _AliasFinder) for finder in sys.meta_path):
        sys.meta_path.insert(0, _AliasFinder())


class _AliasFinder:
    """Import hook for the modules in the tables above. All other imports take their normal path."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name in MOVED_MODULES:
            return ModuleSpec(name, _MovedModuleLoader())  # type: ignore[arg-type]  # load_module is obsolete
        if (name in RENAMED or name in NOW_PACKAGES) and (spec := PathFinder.find_spec(name, path)):
            # The loader runs the module's code in the object that `create_module` returns.
            spec.loader.create_module = lambda spec: _with_former_names(spec.name)  # type: ignore[union-attr, method-assign]
            return spec
        return None


class _MovedModuleLoader:
    """Loader that makes a former path refer to the same module object as the current path."""

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(MOVED_MODULES[module.__name__])


def _with_former_names(name: str) -> ModuleType:
    module = ModuleType(name)
    vars(module)["__getattr__"] = partial(_resolve, name)
    return module


def _resolve(module: str, name: str) -> Any:
    """Return the object that `module` used to offer as `name`. Raises AttributeError."""
    if current := RENAMED.get(module, {}).get(name):
        return pkgutil.resolve_name(current if ":" in current else f"{module}:{current}")
    if module in NOW_PACKAGES and name == "__all__":
        return [public for public in vars(importlib.import_module(NOW_PACKAGES[module])) if not public.startswith("_")]
    if module in NOW_PACKAGES and not name.startswith("_") and find_spec(f"{module}.{name}") is None:
        return getattr(importlib.import_module(NOW_PACKAGES[module]), name)
    raise AttributeError(f"module {module!r} has no attribute {name!r}")
