"""Gives the changes of a plan the keys, units and lines of the stack files, and formats their values for one line."""

from __future__ import annotations

from collections.abc import Iterator
from os.path import commonprefix

from msgspec.structs import replace

from stackd.api.control.revisions import RevisionChangeView
from stackd.api.views import ChangeView, ServicePlanView
from stackd.base.control_characters import escape_line
from stackd.redaction.plan_words import key_in_words, values_in_words
from stackd.spec.diagnostics.source_map import SourceMap
from stackd.spec.diff.changes import file_key, format_change
from stackd.spec.diff.entry_changes import entry_changes

_CONTEXT_WIDTH = 15


def as_written(service: ServicePlanView) -> ServicePlanView:
    """Translate a service's changes, which are as `changed_fields` returns them, and split them into entries."""
    entries = tuple(entry for change in service.changes for entry in _entries(change))
    if service.differs:  # several versions of the service may differ in the same entry
        entries = tuple(dict.fromkeys(entries))
    return replace(service, changes=tuple(map(_translated, service.changes)), entries=entries)


def located(service: ServicePlanView, sources: SourceMap) -> ServicePlanView:
    """Add to each translated change its file and line in `sources`, and the shared env files that its value draws on."""
    name = service.name.removeprefix(f"{service.stack}_")

    def locate(change: ChangeView) -> ChangeView:
        key = f"services.{name}.{change.field}"
        found = sources.position(key)
        if found is None:
            return change
        return replace(change, file=found.file, line=found.line, column=found.column, variable_files=sources.shared_files(key))

    return replace(service, changes=tuple(map(locate, service.changes)), entries=tuple(map(locate, service.entries)))


def format_place(change: ChangeView) -> str:
    """Format where a changed value is written, as in `shop.yaml:6, with common.env`."""
    place = f"{change.file}:{change.line}" if change.file else ""
    return f"{place}, with {' and '.join(change.variable_files)}" if change.variable_files else place


def format_values(change: ChangeView, width: int | None) -> str:
    """Format an old and a new value for one line. Values longer than `width` are shortened around their first difference."""
    values = [escape_line(value) for value in values_in_words(change.field, change.before, change.after)]
    if width is not None and max(map(len, values)) > width:
        common = len(commonprefix(values))  # noqa: RUF071 - these are not paths
        if common > width - _CONTEXT_WIDTH:
            values = [f"…{value[common - _CONTEXT_WIDTH :]}" for value in values]
        values = [value if len(value) <= width else f"{value[: width - 1]}…" for value in values]
    return " -> ".join(values)


def _translated(change: ChangeView) -> ChangeView:
    before, after = format_change(change.field, change.before, change.after)
    return replace(change, field=file_key(change.field), before=before, after=after)


def _entries(change: ChangeView) -> Iterator[ChangeView]:
    for entry in entry_changes(change.field, change.before, change.after):
        yield ChangeView(field=".".join((file_key(change.field), *entry.path)), before=entry.before, after=entry.after)


def describe_recorded(change: RevisionChangeView) -> list[str]:
    """Return a line for a field that a revision has changed, or one for each of its entries."""
    key = key_in_words(change.field)
    if change.before or change.after:
        before, after = values_in_words(change.field, change.before, change.after)
        return [f"{key}: {before} -> {after}"]
    lines = []
    for entry in change.entries:
        name, _, action = entry.rpartition(" ")
        item = key_in_words(f"{change.field}.{name}").removeprefix(f"{key}.")
        lines.append(escape_line(f"{key}: {item} {action}"))
    return lines or [key]
