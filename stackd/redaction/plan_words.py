"""Rewords a changed entry for people, with the keys and values of a stack file. JSON keeps the released names. Pure."""

from __future__ import annotations

import re

from stackd.spec.diff.entry_changes import UNSET
from stackd.spec.env.placeholders import PLACEHOLDER

_KEYS = {
    "drain_time": "x-stackd.drain_time",
    "executor": "x-stackd.executor",
    "fence": "x-stackd.fence",
    "when_lost": "x-stackd.volumes.when_lost",
    "lifecycle": "x-stackd.dialect",
    "x-stackd.backup.stops": "x-stackd.backup.hold",
    "x-stackd.backup.skips_folders": "x-stackd.backup.folders",
    "deploy.update_config.progress_deadline": "x-stackd.update.progress_deadline",
    "deploy.rollback_config.progress_deadline": "x-stackd.update.progress_deadline (of a rollback)",
    "endpoint_mode": "deploy.endpoint_mode",
    "deploy.placement.spread": "deploy.placement.preferences",
    "deploy.placement.max_per_node": "deploy.placement.max_replicas_per_node",
    "deploy.resources.reservations.generic": "deploy.resources.reservations.generic_resources",
    "log.name": "logging.driver",
    "log": "logging",
    # No single key sets the following.
    "deploy.restart_policy.fails_over": "(moves off a lost node)",
    "host_namespaces": "(shared with the host)",
    "closed_ports": "ports (closed)",
    "max_concurrent": "(runs at a time)",
    "stays_together": "(stays on one node with its stack)",
    "project_node": "(node with the project's folders)",
    "force": "(restarts by hand)",
    "commit": "${STACKD_COMMIT}",
}
"""The first entry that a field begins with applies."""

_FILE_KEYS = {"digest": " (content)", "template": ".template_driver"}

_ITEM_KEYS = {
    "configs": _FILE_KEYS,
    "secrets": _FILE_KEYS,
    "networks": {"addresses": " (addresses)"},
    "volumes": {
        "content": " (content)",
        "size_bytes": " (size in bytes)",
        "seeded_from": " (filled from)",
        "no_copy": ".volume.nocopy",
        "subpath": ".volume.subpath",
        "propagation": ".bind.propagation",
        "create_host_path": ".bind.create_host_path",
        "relabel": ".bind.selinux",
        "tmpfs_mode": ".tmpfs.mode",
        "tmpfs_options": " (tmpfs options)",
    },
}
"""The endings of the fields of lists' items."""

_CHOICES = {
    "x-stackd.volumes.when_missing": {"false": "empty", "true": "restore"},
    "x-stackd.backup.skips_folders": {"false": UNSET, "true": "[]"},
    "x-stackd.backup.stops": {"false": "pause", "true": "stop"},
    "x-stackd.run": {"false": "on-change", "true": "each-deploy"},
    "x-stackd.drain": {"false": UNSET, "true": "(set)"},
}
"""The choices that are stored as flags."""

_UNBUILT = re.compile(r"stackd\.internal/\S+:unbuilt-\w+")


def key_in_words(field: str) -> str:
    """Return the key that a stack file has for a field of `file_key`, or a description in parentheses if it has none."""
    section = field.partition(".")[0]
    if section == "secrets" and (variable := PLACEHOLDER.search(field)):
        return f"{variable['name']} in {variable['label']}"
    if field.startswith("deploy.resources.reservations.generic."):
        field = re.sub(r"\.(amount|names)$", ".value", field)
    if section in _ITEM_KEYS and field.count(".") > 1:
        item, _, last = field.rpartition(".")
        ending = _ITEM_KEYS[section].get(last, f".{last}")
        return f"{item}{ending}".replace(".driver_options", ".driver_opts")
    for name, key in _KEYS.items():
        if field == name or field.startswith(f"{name}."):
            return key + field.removeprefix(name)
    return field


def values_in_words(field: str, before: str, after: str) -> tuple[str, str]:
    """Return the old and the new value of a field of `file_key`."""
    if field.startswith("secrets.") and field.endswith("}.digest"):
        return "(encrypted)", "(another value)"
    return _value_in_words(field, before), _value_in_words(field, after)


def _value_in_words(field: str, value: str) -> str:
    if field == "image" and _UNBUILT.fullmatch(value):
        return "(to be built)"
    if field == "secrets" and (variable := PLACEHOLDER.match(value)):
        return f"{variable['name']} in {variable['label']}"
    return _CHOICES.get(field, {}).get(value, value)


def reason_in_words(reason: str) -> str:
    """Return the reason for a step of a plan, without the engine's word for a replica."""
    return {"the slot is empty": "a new replica", "the slot has no live task": "the replica has no task"}.get(reason, reason)
