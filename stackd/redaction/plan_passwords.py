"""Hides passwords in the text of a plan, whose reader may see all values but often keeps it in a pipeline's log.

New passwords are known from the variables of the stack files. The cluster doesn't record where a running value came from, so
old ones are recognized by their names, and by the passwords that replace them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from msgspec.structs import replace

from stackd.api.views import ChangeView, FileChangeView, PlanView, ServicePlanView
from stackd.base.masking import Mask, is_ordinary_word
from stackd.redaction.plan_values import OBJECT_KEYS, without_earlier_values
from stackd.spec.diff.entry_changes import ABSENT
from stackd.spec.env.passwords import URL_PASSWORD, is_password_name, passwords_in
from stackd.spec.env.placeholders import PLACEHOLDER
from stackd.spec.stack.redact import HIDDEN, HIDDEN_NEW

_NAMING_KEY = re.compile(r"(?:host|server|user|name|db|database|driver|engine|connection)$", re.IGNORECASE)
_NAME = re.compile(r"[\w.-]+(?::\d+)?")
_ADDRESS = re.compile(r"[\w+]{1,32}://(?:[^\s:/@]*:[^\s/]+@)?(?![^\s/]*@)[\w.:-]+(?:/[\w.-]*)?")
"""A URL up to its database. Its password, if it has one, is found by its position."""

_COMMAND_KEYS = ("command.", "entrypoint.", "healthcheck.test.")
_MENTION = re.compile(r"pass(?:word|wd|\b)|secret\b|token\b", re.IGNORECASE)
_NO_VALUE = (*ABSENT, HIDDEN, HIDDEN_NEW, '""')


class _PasswordMask:
    """Hides passwords, without revealing a weak one such as `postgres` by the gaps that it would leave in other text."""

    def __init__(self, passwords: Iterable[str]) -> None:
        distinct = set(passwords)
        weak = set(filter(is_ordinary_word, distinct))
        self._strong = Mask(dict.fromkeys(distinct - weak, HIDDEN))
        self._weak = Mask(dict.fromkeys(weak, HIDDEN))

    def value(self, key: str, text: str) -> str:
        """Mask a value. One with a weak password is hidden as a whole, unless that word only names a host or the like there."""
        is_name = _NAMING_KEY.search(key) and _NAME.fullmatch(text)
        rest = _ADDRESS.sub("", text)
        if not is_name and self._weak(rest) != rest:
            return HIDDEN
        return URL_PASSWORD.sub(rf"\g<user>:{HIDDEN}@", self._strong(text))

    def line(self, text: str) -> str:
        """Mask a line of a diff, and keep its sign."""
        if self._weak(text) != text:
            return text[0] + HIDDEN
        return self._strong(text)


def hide_passwords(plan: PlanView, variables: Iterable[tuple[str, str]]) -> PlanView:
    """Hide the passwords in a plan's entries and in the lines of its files. `variables` are those that its stack files used."""
    named = list(variables)
    for service in plan.services:
        for entry in service.entries:
            section, _, name = entry.field.partition(".")
            if section == "environment":
                named += [(name, value) for value in (entry.before, entry.after) if value not in _NO_VALUE]
    mask = _PasswordMask(password for name, value in named for password in _passwords(name, value))
    return replace(plan, services=tuple(_hide_in_service(service, mask) for service in plan.services))


def _passwords(name: str, value: str) -> list[str]:
    """Return the passwords in a value, and the words into which a command line would split them."""
    return [part for password in passwords_in(name, PLACEHOLDER.sub("", value)) for part in (password, *password.split())]


def _hide_in_service(service: ServicePlanView, mask: _PasswordMask) -> ServicePlanView:
    masked = [_hide_in_entry(entry, mask) for entry in service.entries]
    old_arguments = [entry for entry in masked if entry.field.startswith(_COMMAND_KEYS) and entry.before not in ABSENT]
    if any(_MENTION.search(entry.before) for entry in old_arguments):
        private = set(old_arguments)
        masked = [replace(entry, before=HIDDEN) if entry in private else entry for entry in masked]
    files = tuple(_hide_in_file(file, mask) for file in service.files)
    return replace(service, entries=without_earlier_values(service.entries, masked), files=files)


def _hide_in_entry(entry: ChangeView, mask: _PasswordMask) -> ChangeView:
    if entry.field.partition(".")[0] in OBJECT_KEYS:
        return entry
    before = _hide_in_value(entry.field, entry.before, mask)
    after = _hide_in_value(entry.field, entry.after, mask)
    if after == HIDDEN and HIDDEN in before:  # the rest of the old value may have an earlier password
        before = HIDDEN
    if before == after:
        after = after.replace(HIDDEN, HIDDEN_NEW)
    elif after.count(HIDDEN) > before.count(HIDDEN) > 0:  # one of several passwords has changed
        before = HIDDEN
    return replace(entry, before=before, after=after)


def _hide_in_value(key: str, value: str, mask: _PasswordMask) -> str:
    if value in _NO_VALUE or PLACEHOLDER.fullmatch(value):
        return value
    if is_password_name(key):
        return HIDDEN
    return mask.value(key, value)


def _hide_in_file(file: FileChangeView, mask: _PasswordMask) -> FileChangeView:
    lines = tuple(map(mask.line, file.lines))
    if lines == file.lines:
        return file
    return replace(file, lines=tuple(f"-{HIDDEN}" if line.startswith("-") else line for line in lines))
