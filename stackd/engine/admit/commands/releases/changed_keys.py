"""Collects the changes that `stackd history` shows for a revision: the changed stack file keys, with file and line.

`DeploymentWriter` reports each service that it creates, updates or removes.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from stackd.base.truncation import truncate_middle
from stackd.engine.state.model import Service
from stackd.engine.state.values import Change, ChangeAction
from stackd.engine.state.view import View
from stackd.spec.diff.changes import changed_fields, summarize_change
from stackd.spec.diff.entry_changes import summarize_entries
from stackd.spec.diff.key_positions import KeyPosition

CHANGES_KEPT = 30
"""Maximum number of changes stored per revision. Longer lists are hard to read and enlarge every snapshot."""

ENTRIES_KEPT = 300
"""Maximum number of entries of lists and maps that are named in the changes of one revision."""

_ENTRY_LENGTH = 100
_FILE_LENGTH = 200


class ChangeCollector:
    """Collects the stack file keys that one deployment changes, for the deployment history. `places` holds the file and line of
    each key.
    """

    def __init__(self, places: Iterable[KeyPosition]) -> None:
        self._places = {(place.service, place.key): place for place in places}
        self._found: list[Change] = []
        self._entries_left = ENTRIES_KEPT

    @property
    def kept(self) -> tuple[Change, ...]:
        return tuple(self._found[:CHANGES_KEPT])

    @property
    def unlisted(self) -> int:
        return max(0, len(self._found) - CHANGES_KEPT)

    def created(self, service: str) -> None:
        self._add(Change(service=service, action=ChangeAction.CREATE))

    def removed(self, service: str) -> None:
        self._found.append(Change(service=service, action=ChangeAction.REMOVE))

    def updated(self, view: View, before: Service, after: Service) -> None:
        """Add a change for each key in which two versions of a service differ."""
        fields = list(changed_fields(before.settings, after.settings))
        old = view.specs.get(before.spec)
        new = view.specs.get(after.spec)
        if old is not None and new is not None:
            fields.extend(changed_fields(old.spec, new.spec))
        for field in fields:
            key, old_value, new_value = summarize_change(*field)
            change = Change(
                service=after.name,
                action=ChangeAction.UPDATE,
                key=key,
                before=old_value,
                after=new_value,
                entries=self._entries(*field),
            )
            self._add(change)

    def _entries(self, field: str, before: str, after: str) -> tuple[str, ...]:
        """Describe the changed entries of a list or map, as far as the revision's limits allow."""
        if len(self._found) >= CHANGES_KEPT:
            return ()
        entries = summarize_entries(field, before, after)
        kept = [truncate_middle(entry, _ENTRY_LENGTH) for entry in entries[: self._entries_left]]
        self._entries_left -= len(kept)
        if len(kept) < len(entries):
            kept.append(f"{len(entries) - len(kept)} more not recorded")
        return tuple(kept)

    def _add(self, change: Change) -> None:
        place = self._position_of(change.service, change.key)
        if place is not None:
            change = replace(change, file=truncate_middle(place.file, _FILE_LENGTH), line=place.line)
        self._found.append(change)

    def _position_of(self, service: str, key: str) -> KeyPosition | None:
        """Return the file and line of a stack file key, or of its nearest parent if the key was removed from the file."""
        while key and (service, key) not in self._places:
            key = key.rpartition(".")[0]
        return self._places.get((service, key))
