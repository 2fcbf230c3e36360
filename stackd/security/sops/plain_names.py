"""The SOPS rule of an env file in which only the listed variables stay plain."""

from __future__ import annotations

import re
from collections.abc import Iterable

from stackd.security.sops.metadata import EncryptionRules
from stackd.spec.env.encrypted_variables import PLAIN_NAMES_PREFIX

_RULE = re.compile(re.escape(PLAIN_NAMES_PREFIX) + r"(?P<names>[\w|]*)\)\$")


def rules_with_plain(names: Iterable[str]) -> EncryptionRules:
    """Return the rule that keeps `names` plain. The checksum leaves them out, so that a tag can be changed without a key."""
    listed = "|".join(sorted(names))
    return EncryptionRules(unencrypted_regex=f"{PLAIN_NAMES_PREFIX}{listed})$", mac_only_encrypted=bool(listed))


def plain_names(rules: EncryptionRules) -> set[str] | None:
    """Return the names that `rules_with_plain` was given, or None for any other rule."""
    found = _RULE.fullmatch(rules.unencrypted_regex)
    return None if found is None else set(filter(None, found["names"].split("|")))
