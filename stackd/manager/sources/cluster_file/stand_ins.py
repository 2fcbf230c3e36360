"""Replaces what only the real cluster knows of a cluster file with valid values, so that an empty one can check the rest."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from stackd.backup.repository import KEY, KEY_ID
from stackd.base.errors import Problem
from stackd.manager.ingress.handlers import DEFAULT_DNS_SECRET
from stackd.security import age
from stackd.security.sops.secret_value import check_encrypted
from stackd.spec.cluster_file.keys import ENVIRONMENTS, SOURCES, Entries, entries_in, key_of
from stackd.spec.cluster_file.read import ClusterFile, Encrypted
from stackd.spec.syntax.shorthand import object_name, parse_or_default

_PASSWORD = b"0" * 32
_SECRETS = {
    "variables": f"{KEY_ID}=0\n{KEY}=0".encode(),
    "ssh_key": b"-----BEGIN PRIVATE KEY----------END PRIVATE KEY-----",
    "middlewares": b"",
}
"""The stand-ins for the keys whose content has a format."""

_HTTPS, _SSH = "https://git.invalid/repository", "ssh://git.invalid/repository"


def without_secrets(file: ClusterFile) -> Entries:
    """Return the entries with stand-ins for their secrets, the managers' programs and the repository's own URL. Raises
    SpecErrors for an encrypted file that no key would help with.
    """

    def check(secret: Encrypted) -> bytes:
        check_encrypted(secret.data, secret.path, secret.key)
        return b""

    file.opened(check)
    entries = {path: _replaced(key_of(path).name, value) for path, value in file.entries.items()}
    if (acme := entries.get("settings.acme")) and acme["hook"].startswith("/"):
        acme["hook"] = "/bin/sh"
    sources = entries_in(entries, SOURCES).values()
    for one in sources:
        one["git"] = one["git"] or (_SSH if one["ssh_key"] else _HTTPS)
    if own := next((one for one in sources if one["manages_cluster"]), None):
        own["manages_cluster"] = False  # its entry is checked like any other, because a rebuild reads it
    return entries


def _replaced(key: str, value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _replaced(name, inner) for name, inner in value.items()}
    if not isinstance(value, Encrypted):
        return value
    return age.new_identity().encode() if key == "age_keys" else _SECRETS.get(key, _PASSWORD)


def with_referenced(entries: Entries) -> Entries:
    """Add the entries and keys that others need, and that a real cluster may have got from commands."""
    completed = {**{path: key_of(path).default | fields for _, path, fields in _references(entries)}, **entries}
    for name, one in entries_in(entries, ENVIRONMENTS).items():
        completed[f"environments.{name}"] = one | {"age_keys": one["age_keys"] or age.new_identity().encode()}
    return completed


def undeclared_warnings(file: ClusterFile) -> Iterator[Problem]:
    """Yield a warning for each reference that only an existing cluster can resolve."""
    for user, path, _ in _references(file.entries):
        if path not in file.entries:
            message, hint = f"{user} needs {path}, which is not declared", "declare it, or a rebuilt cluster will lack it"
            yield Problem("cluster.setting", message, file.positions[user], hint, severity="warning")


def _references(entries: Entries) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield each entry that names another, the path of the other, and the fields that a stand-in for it needs."""
    if (backup := entries.get("settings.backup")) and backup["to"]:
        yield "settings.backup", f"backup_targets.{backup['to']}", {"url": "/backups", "password": _PASSWORD}
    if (acme := entries.get("settings.acme")) and acme["dns"]:
        yield "settings.acme", f"secrets.{acme['dns_secret'] or DEFAULT_DNS_SECRET}", {"file": _PASSWORD}
    for name in entries.get("settings.notify", ()):
        if parse_or_default(object_name, name, ""):  # a URL in its place has a token, which no message may repeat
            yield "settings.notify", f"secrets.{name}", {"file": _PASSWORD}
    for name, one in entries_in(entries, ENVIRONMENTS).items():
        yield from ((f"environments.{name}", f"sources.{source}", {"git": _HTTPS}) for source in one["sources"])
        yield from ((f"environments.{name}", f"users.{user}", {"role": "viewer"}) for user in one["users"])
    for name, one in entries_in(entries, SOURCES).items():
        if one["after"]:
            yield f"sources.{name}", f"sources.{one['after']}", {"git": _HTTPS, "ref": one["ref"]}
