"""Parses the creation rules in `.sops.yaml`, which set the recipients and encrypted values of a repository's files. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from stackd.base.errors import Position, StackdError
from stackd.security.sops.metadata import RULE_NAMES, UNENCRYPTED_SUFFIX, EncryptionRules
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.load import parse
from stackd.spec.nodes import plain

FILE = ".sops.yaml"

_OTHER_KEYS = ("pgp", "kms", "gcp_kms", "azure_keyvault", "hc_vault_transit_uri", "hckms")
_BY_COMMENTS = ("encrypted_comment_regex", "unencrypted_comment_regex")


@dataclass(frozen=True, slots=True)
class CreationRule:
    """The age public keys for which to encrypt a new SOPS file, and the settings that select which of its values are encrypted.

    `is_policy` means that they come from the repository's `.sops.yaml`, so no other recipient may be added.
    """

    recipients: tuple[str, ...]
    rules: EncryptionRules
    is_policy: bool = True


def find_creation_rule(text: bytes, config_name: str, path: str) -> CreationRule | None:
    """Return the first creation rule that matches `path`, which is relative to `.sops.yaml`, or None.

    `config_name` is the name of `.sops.yaml` in error messages. Raises StackdError("secret.file.unsupported") for keys other
    than age keys, and for invalid YAML.
    """
    problems = Problems()
    document = plain(parse(text, config_name, problems))
    problems.raise_errors()
    rules = document.get("creation_rules") if isinstance(document, Mapping) else None
    for rule in rules or ():
        if isinstance(rule, Mapping) and _matches(str(rule.get("path_regex") or ""), path, config_name):
            return _parse_rule(rule, config_name)
    return None


def _matches(expression: str, path: str, config_name: str) -> bool:
    try:
        return re.search(expression, path) is not None
    except re.error as exc:
        message = f'"{expression}" is not a valid regular expression: {exc}'
        raise StackdError("secret.file.unsupported", message, position=Position(config_name)) from exc


def _parse_rule(rule: Mapping[str, Any], config_name: str) -> CreationRule:
    groups = rule.get("key_groups") or [rule]
    others = sorted({key for group in groups for key in _OTHER_KEYS if group.get(key)})
    if others or len(groups) > 1 or any(rule.get(key) for key in _BY_COMMENTS):
        feature = (
            f"{', '.join(others)} keys"
            if others
            else "multiple key groups"
            if len(groups) > 1
            else "comment-based encryption rules"
        )
        hint = "encrypt the file with SOPS, or add a creation rule for it that uses only age keys"
        raise StackdError(
            "secret.file.unsupported",
            f"the matching creation rule uses {feature}, which stackd does not support",
            position=Position(config_name),
            hint=hint,
        )
    given = {name: str(rule.get(name) or "") for name in RULE_NAMES}
    if not any(given.values()):
        given["unencrypted_suffix"] = UNENCRYPTED_SUFFIX
    rules = EncryptionRules(**given, mac_only_encrypted=bool(rule.get("mac_only_encrypted")))
    return CreationRule(tuple(dict.fromkeys(_recipients(groups[0].get("age")))), rules)


def _recipients(value: object) -> Iterator[str]:
    """Yield the recipients from a list or a comma-separated string."""
    if isinstance(value, list):
        for one in value:
            yield from _recipients(one)
    elif value:
        yield from (one.strip() for one in str(value).split(",") if one.strip())
