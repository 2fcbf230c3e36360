"""Hides passwords in the text of a plan, whose reader may see all values but often keeps it in a pipeline's log.

New passwords are known from the variables of the stack files. The cluster doesn't record where a running value came from, so
old ones are recognized by their names, and by the passwords that replace them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from msgspec.structs import replace

from stackd.api.views import ChangeView, FileChangeView, PlanView, ServicePlanView
from stackd.base.masking import Mask
from stackd.posting.plan_values import without_earlier_values
from stackd.spec.entry_changes import ABSENT
from stackd.spec.passwords import URL_PASSWORD, is_password_name, passwords_in
from stackd.spec.placeholders import PLACEHOLDER
from stackd.spec.redact import HIDDEN, HIDDEN_NEW

_OBJECT_KEYS = ("image", "depends_on", "secrets", "configs")
"""Keys that name objects. Masking the password `postgres` there would hide the change, and reveal the password."""

_COMMAND_KEYS = ("command.", "entrypoint.", "healthcheck.test.")
_MENTION = re.compile(r"pass(?:word|wd|\b)|secret\b|token\b", re.IGNORECASE)
_NO_VALUE = (*ABSENT, HIDDEN, HIDDEN_NEW, '""')


def hide_passwords(plan: PlanView, variables: Iterable[tuple[str, str]]) -> PlanView:
    """Hide the passwords in a plan's entries and in the lines of its files. `variables` are those that its stack files used."""
    if plan.values_hidden:
        return plan
    named = list(variables)
    for service in plan.services:
        for entry in service.entries:
            section, _, name = entry.field.partition(".")
            if section == "environment":
                named += [(name, value) for value in (entry.before, entry.after) if value not in _NO_VALUE]
    mask = Mask({password: HIDDEN for name, value in named for password in _passwords(name, value)})
    return replace(plan, services=tuple(_hide_in_service(service, mask) for service in plan.services))


def _passwords(name: str, value: str) -> list[str]:
    """Return the passwords in a value, and the words into which a command line would split them."""
    return [part for password in passwords_in(name, PLACEHOLDER.sub("", value)) for part in (password, *password.split())]


def _hide_in_service(service: ServicePlanView, mask: Mask) -> ServicePlanView:
    masked = [_hide_in_entry(entry, mask) for entry in service.entries]
    old_arguments = [entry for entry in masked if entry.field.startswith(_COMMAND_KEYS) and entry.before not in ABSENT]
    if any(_MENTION.search(entry.before) for entry in old_arguments):
        private = set(old_arguments)
        masked = [replace(entry, before=HIDDEN) if entry in private else entry for entry in masked]
    files = tuple(_hide_in_file(file, mask) for file in service.files)
    return replace(service, entries=without_earlier_values(service.entries, masked), files=files)


def _hide_in_entry(entry: ChangeView, mask: Mask) -> ChangeView:
    if entry.field.partition(".")[0] in _OBJECT_KEYS:
        return entry
    before = _hide_in_value(entry.field, entry.before, mask)
    after = _hide_in_value(entry.field, entry.after, mask)
    if before == after:
        after = after.replace(HIDDEN, HIDDEN_NEW)
    elif after.count(HIDDEN) > before.count(HIDDEN) > 0:  # one of several passwords has changed
        before = HIDDEN
    return replace(entry, before=before, after=after)


def _hide_in_value(key: str, value: str, mask: Mask) -> str:
    if value in _NO_VALUE or PLACEHOLDER.fullmatch(value):
        return value
    if is_password_name(key):
        return HIDDEN
    return URL_PASSWORD.sub(rf"\g<user>:{HIDDEN}@", mask(value))


def _hide_in_file(file: FileChangeView, mask: Mask) -> FileChangeView:
    lines = tuple(map(mask, file.lines))
    if lines == file.lines:
        return file
    return replace(file, lines=tuple(f"-{HIDDEN}" if line.startswith("-") else line for line in lines))
