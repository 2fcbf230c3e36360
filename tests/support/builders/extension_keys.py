"""A sample of each `x-stackd` key of a service, with which the tests try every row of the table."""

from __future__ import annotations

from typing import Any

from stackd.spec.deploy import settings_of
from stackd.spec.document import StackDocument
from stackd.spec.extension.key import ExtensionKey
from stackd.spec.extension.table import STORED_FIELDS
from stackd.spec.files import DictFiles
from stackd.spec.load import load_document
from stackd.spec.load_context import FileText, LoadContext
from stackd.spec.stack import ServiceSettings
from tests.support.builders.spec import as_yaml

SAMPLES: dict[str, Any] = {
    "backup": {"schedule": "@daily", "keep": {"last": 2}, "hold": "stop"},
    "based_on": "base",
    "build_env_file": ".env",
    "confirm": ["links"],
    "docker_socket": "engine",
    "drain": "start-first",
    "drain_time": "3s",
    "executor": "docker",
    "fence": True,
    "hold_connections": False,
    "max_restart_delay": "40s",
    "omit": {"ports": [80]},
    "on_failure": "keep",
    "pin_image": True,
    "ready": {"path": "/up", "port": 80},
    "route": [{"host": "shop.example.com", "port": 80}],
    "run": {"schedule": "@daily", "timeout": "30s"},
    "stops_before": ["db"],
    "unhealthy": "keep",
    "update.canary": {"tasks": 2, "then": "wait"},
    "update.finish_time": "20s",
    "update.group": "db",
    "update.max_crashes": 2,
    "update.members": "never",
    "update.progress_deadline": "50s",
    "update.switch_at_once": True,
    "update.unless_data": ["update_config.failure_action"],
    "update.unless_silent": ["update_config.order"],
    "update.wait_for_ports": False,
    "volumes.disposable": ["/app/thumbnails"],
    "volumes.host_folders": "synced",
    "volumes.logs_and_caches": "data",
    "volumes.hides_image": ["/config"],
    "volumes.mirror": "20G",
    "volumes.per_node": ["/data"],
    "volumes.prefer_git": ["/data"],
    "volumes.shared": ["/data"],
    "volumes.when_lost": "empty",
    "volumes.when_missing": "restore",
}
"""Values other than the defaults, as `stackd config` prints them."""


def samples_of(*keys: ExtensionKey) -> dict[str, Any]:
    """Return an `x-stackd` section that sets these keys."""
    extension: dict[str, Any] = {}
    for key in keys:
        assert key.path in SAMPLES, f'add "{key.path}" to SAMPLES in tests/support/builders/extension_keys.py'
        section = extension.setdefault(key.section, {}) if key.section else extension
        section[key.name] = SAMPLES[key.path]
    return extension


def file_with(*keys: ExtensionKey) -> bytes:
    services = {"web": {"image": "nginx", "ports": ["80:80"], "x-stackd": samples_of(*keys)}}
    if any(key.path == "based_on" for key in keys):
        services["base"] = {"image": "nginx", "user": "www"}
    return as_yaml({"services": services})


def merged(base: bytes, *overrides: bytes) -> StackDocument:
    """Read and merge files, without filling in defaults or checking whether their keys fit together."""
    context = LoadContext("shop.yaml", "shop", DictFiles({}), {})
    loaded = load_document(base, context, [FileText(text, "override.yaml") for text in overrides])
    loaded.problems.raise_errors()
    return loaded.written


def settings_with(field: str) -> ServiceSettings:
    """Return the settings of a service that has only the key which is stored in `field`."""
    (key,) = (key for key, stored in STORED_FIELDS if stored.field == field)
    return settings_of(merged(file_with(key)).services["web"])
