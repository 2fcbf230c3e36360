"""The `sops` metadata section of an encrypted file: its recipients, encryption rules and MAC."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from stackd.base.errors import Position, StackdError

VERSION = "3.13.1"
"""The SOPS version that files written by stackd declare and are compatible with."""

UNENCRYPTED_SUFFIX = "_unencrypted"

RULE_NAMES = ("unencrypted_suffix", "encrypted_suffix", "unencrypted_regex", "encrypted_regex")
"""Names of the SOPS settings that select which values are encrypted."""

_SAFE_QUANTIFIERS = 2
_SAFE_NAME = 1024
"""Maximum length of a key name that is matched against a SOPS file's regular expression, such as `encrypted_regex`. Anyone who
can push to the git repository controls both.

With at most two unbounded quantifiers, none on a group, matching a name of this length takes at most a million steps.
"""

_QUANTIFIER = re.compile(r"(?<!\\)(?:[*+]|\{\d*,\d*\})")
_NESTED = re.compile(r"\)(?:[*+]|\{)")

_AGE = re.compile(r"(?:key_groups__list_0__map_)?age__list_(\d{1,9})__map_(recipient|enc)")
_GROUP = re.compile(r"key_groups__list_([1-9]\d*)__map_.*")
_OTHER_KEYS = {
    "pgp": "PGP",
    "kms": "AWS KMS",
    "gcp_kms": "GCP KMS",
    "azure_kv": "Azure Key Vault",
    "hc_vault": "HashiCorp Vault",
    "hckms": "HuaweiCloud KMS",
}


@dataclass(frozen=True, slots=True)
class EncryptionRules:
    """The SOPS rules that select values for encryption by key path. A file has at most one rule; unset rules are "".

    With `mac_only_encrypted`, the MAC covers only encrypted values, so the others can be edited by hand.
    """

    unencrypted_suffix: str = ""
    encrypted_suffix: str = ""
    unencrypted_regex: str = ""
    encrypted_regex: str = ""
    mac_only_encrypted: bool = False

    def encrypts(self, path: Sequence[str]) -> bool:
        """Return True if the value at `path` must be encrypted. Raises re.error for an invalid regular expression."""
        if self.encrypted_suffix:
            return any(name.endswith(self.encrypted_suffix) for name in path)
        if self.encrypted_regex:
            return any(re.search(self.encrypted_regex, name) for name in path)
        if self.unencrypted_regex:
            return not any(re.search(self.unencrypted_regex, name) for name in path)
        return not (self.unencrypted_suffix and any(name.endswith(self.unencrypted_suffix) for name in path))

    def is_safe(self, path: Sequence[str]) -> bool:
        """Return True if matching the SOPS file's regular expression, if any, against the key names in `path` cannot cause
        catastrophic backtracking. Both are untrusted.
        """
        expression = self.encrypted_regex or self.unencrypted_regex
        quantifiers = len(_QUANTIFIER.findall(expression))
        is_flat = quantifiers <= _SAFE_QUANTIFIERS and not _NESTED.search(expression)
        return not expression or (is_flat and all(len(name) <= _SAFE_NAME for name in path))

    def to_section(self) -> dict[str, object]:
        """Return the settings that select which values are encrypted, such as `encrypted_regex`, as entries for a file's `sops`
        metadata section. Unset ones are omitted.
        """
        return {name: value for name in self.__slots__ if (value := getattr(self, name))}


@dataclass(frozen=True, slots=True)
class SopsMetadata:
    """The parsed `sops` metadata section of a SOPS-encrypted file.

    `recipients` are age public keys, and `encrypted_keys` holds the file's symmetric data key encrypted for each. `by_comments`
    means that comments select which values are encrypted; stackd then recognizes those only by their `ENC[...]` form.
    """

    recipients: tuple[str, ...]
    encrypted_keys: tuple[str, ...]
    checksum: str
    modified: str
    rules: EncryptionRules
    by_comments: bool = False
    other_key_types: tuple[str, ...] = ()
    """Key types other than age that can also decrypt the file, such as PGP or AWS KMS."""


def parse_metadata(section: Mapping[str, str], file: str) -> SopsMetadata:
    """Parse the `sops` metadata section of an encrypted file, given with flattened keys such as `age__list_0__map_enc`. Raises
    StackdError("secret.file.damaged") or ("secret.file.unsupported").
    """
    if not section:
        message = "the file has encrypted values but no `sops` section; it may be truncated or partially copied"
        raise _damaged_error(file, message)
    missing = next((name for name in ("mac", "lastmodified") if not section.get(name)), None)
    if missing:
        raise _damaged_error(file, f'the `sops` section has no "{missing}" field')
    if any(map(_GROUP.fullmatch, section)):
        raise _unsupported_error(
            file,
            "SOPS files with multiple key groups are not supported",
            "use a single key group, in which any key can decrypt the file",
        )
    keys: dict[int, dict[str, str]] = {}
    for name, value in section.items():
        if found := _AGE.fullmatch(name):
            keys.setdefault(int(found[1]), {})[found[2]] = value
    others = tuple(label for name, label in _OTHER_KEYS.items() if any(f"{name}__list_0" in one for one in section))
    complete = [keys[index] for index in sorted(keys) if len(keys[index]) == 2]
    if not complete:
        message = f"the file is encrypted for {' and '.join(others) or 'no recipients'}, but stackd supports only age keys"
        raise _unsupported_error(
            file, message, "add an age key: `sops rotate --in-place --add-age $(stackd secret keygen --show) FILE`"
        )
    mac_only_encrypted = section.get("mac_only_encrypted", "").lower() == "true"
    given = {name: section.get(name, "") for name in RULE_NAMES}
    by_comments = any(section.get(name) for name in ("encrypted_comment_regex", "unencrypted_comment_regex"))
    if by_comments and mac_only_encrypted:
        message = "selecting encrypted values by comments is not supported together with mac_only_encrypted"
        raise _unsupported_error(file, message, "select the encrypted values by suffix or regular expression")
    if not any(given.values()) and not by_comments:
        given["unencrypted_suffix"] = UNENCRYPTED_SUFFIX
    return SopsMetadata(
        recipients=tuple(one["recipient"] for one in complete),
        encrypted_keys=tuple(one["enc"] for one in complete),
        checksum=section["mac"],
        modified=section["lastmodified"],
        rules=EncryptionRules(**given, mac_only_encrypted=mac_only_encrypted),
        by_comments=by_comments,
        other_key_types=others,
    )


def _unsupported_error(file: str, message: str, hint: str) -> StackdError:
    return StackdError("secret.file.unsupported", message, position=Position(file), hint=hint)


def _damaged_error(file: str, message: str) -> StackdError:
    return StackdError("secret.file.damaged", message, position=Position(file), hint="restore the file from the repository")
