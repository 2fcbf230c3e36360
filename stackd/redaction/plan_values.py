"""Hides the values in a plan that are not known to be written in a stack file.

The cluster doesn't record where a running value came from, and its variable may since have been changed or dropped. So old text
is shown only if stack files reproduce it (`hide_values`), and then the variables of those files are masked (`mask_variables`).
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from stackd.api.views import ChangeView, PlanView, ServicePlanView
from stackd.base.masking import Mask, is_ordinary_word
from stackd.spec.diff.changes import as_json, declared_field
from stackd.spec.diff.entry_changes import ABSENT
from stackd.spec.env.passwords import is_password_name
from stackd.spec.env.placeholders import PLACEHOLDER
from stackd.spec.stack import StackSpec
from stackd.spec.stack.redact import HIDDEN, HIDDEN_NEW

OBJECT_KEYS = ("image", "depends_on", "secrets", "configs")
"""Keys that name objects. Masking the password `postgres` there would hide the change, and reveal the password."""

_COMMAND_KEYS = ("command", "entrypoint", "healthcheck", "x-stackd.backup")

_OPTIONS = frozenset({"options", "driver_options"})
"""Spec fields whose values are always hidden, because drivers take passwords there."""

_NAMES = frozenset(
    {"image", "digest", "variable", "source", "target", "network", "host", "service", "protocol", "mode", "type", "tls"}
)
"""Spec fields that name an object or a choice. Their old values are shown, or a plan couldn't say what it removes."""

_IDENTIFIERS = frozenset(
    {"action", "name", "stack", "task", "code", "key", "file", "digest", "commit", "changes", "entries", "objects", "differs"}
)
"""Fields of a plan's views that are not messages."""


def hide_values(plan: PlanView, files: Iterable[StackSpec] = ()) -> PlanView:
    """Hide environment values, driver options, the lines of files, and old text that is neither kept nor in `files`.

    The changes of `plan` must still be as `spec.diff.changes.changed_fields` returns them.
    """
    written = {f"{stack.name}_{service.name}": service for stack in files for service in stack.services}
    hidden: list[str] = []

    def service_of(service: ServicePlanView) -> ServicePlanView:
        known = set(strings_in(as_json(written.get(service.name)))) if service.changes else set()
        changes = tuple(_hide_change(change, known, hidden) for change in service.changes)
        return replace(service, changes=changes, files=tuple(replace(file, lines=()) for file in service.files))

    plan = replace(plan, services=tuple(map(service_of, plan.services)))
    names = (name for service in plan.services for name in (service.name, service.stack))
    masked: PlanView = _mask_messages(plan, Mask({text: HIDDEN for text in hidden if not is_ordinary_word(text)}, names))
    return masked


def has_unexplained_values(plan: PlanView) -> bool:
    """Return True if `hide_values` may show more when it is given the stack files that are deployed."""
    hidden: list[str] = []
    for change in (change for service in plan.services for change in service.changes):
        _hide_change(change, (), hidden)
    return bool(hidden)


def mask_variables(
    plan: PlanView, variables: Iterable[tuple[str, str]], in_commands: Iterable[tuple[str, str]] = ()
) -> PlanView:
    """Replace the values of `variables` with their names, in a plan whose changes are formatted for display. The variables
    `in_commands` are replaced only there.
    """
    named = set(variables)
    weak_passwords = {(name, value) for name, value in named if is_password_name(name) and is_ordinary_word(value)}
    text_mask = Mask.of_variables(named)
    object_mask = Mask.of_variables(named - weak_passwords)
    command_mask = Mask.of_variables(named.union(in_commands))

    def change_of(change: ChangeView) -> ChangeView:
        section = change.field.partition(".")[0]
        if section == "environment":
            return change  # has only names
        mask = object_mask if section in OBJECT_KEYS else text_mask
        if change.field.startswith(_COMMAND_KEYS):
            mask = command_mask
        before, after = mask(change.before), mask(change.after)
        may_be_earlier_value = after != change.after and before == change.before and not before.startswith("(")
        return replace(change, field=mask(change.field), before=HIDDEN if may_be_earlier_value else before, after=after)

    def service_of(service: ServicePlanView) -> ServicePlanView:
        entries = without_earlier_values(service.entries, [change_of(entry) for entry in service.entries])
        return replace(service, changes=tuple(map(change_of, service.changes)), entries=entries)

    services = tuple(map(service_of, plan.services))
    names = [name for service in services for name in (service.name, service.stack)]
    masked: PlanView = _mask_messages(replace(plan, services=services), Mask.of_variables(named, names))
    return masked


def without_earlier_values(entries: Sequence[ChangeView], masked: Sequence[ChangeView]) -> tuple[ChangeView, ...]:
    """Return the `masked` entries without the old items of each list that gets a masked item. Any of them may be the earlier
    value of the same variable.
    """
    pairs = list(zip(entries, masked, strict=True))
    private = {_list_of(entry) for entry, shown in pairs if shown.after != entry.after or _becomes_encrypted(entry)}
    found = []
    for entry, shown in pairs:
        is_unmasked = shown.before == entry.before and entry.before not in ABSENT
        found.append(replace(shown, before=HIDDEN) if is_unmasked and _list_of(entry) in private else shown)
    return tuple(found)


def _becomes_encrypted(entry: ChangeView) -> bool:
    return entry.field != "secrets" and len(PLACEHOLDER.findall(entry.after)) > len(PLACEHOLDER.findall(entry.before))


def _list_of(entry: ChangeView) -> str:
    """Return an entry's key without its index, as `command` for `command.2`."""
    key, _, index = entry.field.rpartition(".")
    return key if index.isdecimal() else entry.field


def strings_in(value: Any) -> Iterator[str]:
    """Yield the strings in JSON data, without the keys of objects."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, list | dict):
        for item in value.values() if isinstance(value, dict) else value:
            yield from strings_in(item)


def _hide_change(change: ChangeView, known: Container[str], hidden: list[str]) -> ChangeView:
    """Hide the private values of one change, and add the old text that is not `known` to `hidden`."""
    field, is_text = declared_field(change.field)
    before, after = (text if is_text else _decoded(text) for text in (change.before, change.after))
    if field == "env":
        return replace(change, before=_variable_names(before, after, HIDDEN), after=_variable_names(after, before, HIDDEN_NEW))
    if not is_text and not any(isinstance(value, list | dict) for value in (before, after)):
        return change  # a number, a boolean or a member of an enum
    kept = set(strings_in(after))

    def old(key: str, text: str) -> str:
        if key in _OPTIONS:
            return HIDDEN
        if key in _NAMES or text in kept or text in known:
            return text
        hidden.append(text)
        return HIDDEN

    earlier = set(strings_in(before))

    def new(key: str, text: str) -> str:
        if key not in _OPTIONS:
            return text
        return HIDDEN if is_text or text in earlier else HIDDEN_NEW  # or the item of a list would seem unchanged

    before = _map_strings(field, before, old)
    after = _map_strings(field, after, new)
    return replace(change, before=_encoded(before), after=_encoded(after))


def _variable_names(variables: Iterable[str], others: Iterable[str], value: str) -> str:
    same = set(others)
    return _encoded([f"{one.partition('=')[0]}={value}" for one in variables if one not in same])


def _map_strings(key: str, value: Any, change: Callable[[str, str], str]) -> Any:
    """Apply `change` to each string in JSON data, with the name of the spec field that holds it."""
    if isinstance(value, list):
        return [_map_strings(key, item, change) for item in value]
    if isinstance(value, dict):
        has_users_keys = key in _OPTIONS or key in ("labels", "headers")
        return {name: _map_strings(key if has_users_keys else name, item, change) for name, item in value.items()}
    return change(key, value) if isinstance(value, str) and value else value


def _decoded(text: str) -> Any:
    return msgspec.json.decode(text) if text.startswith(("[", "{")) else text


def _encoded(value: Any) -> str:
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()


def _mask_messages(item: Any, mask: Mask) -> Any:
    if isinstance(item, tuple):
        return tuple(_mask_messages(one, mask) for one in item)
    if isinstance(item, msgspec.Struct):
        fields = (name for name in item.__struct_fields__ if name not in _IDENTIFIERS)
        return replace(item, **{name: _mask_messages(getattr(item, name), mask) for name in fields})
    return mask(item) if isinstance(item, str) else item
