"""The list of changes stored with a deployed revision: the changed stack file keys, each with its file and line."""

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
        old, new = view.specs.get(before.spec), view.specs.get(after.spec)
        specs = changed_fields(old.spec, new.spec) if old is not None and new is not None else []
        for change in (*changed_fields(before.settings, after.settings), *specs):
            key, was, will = summarize_change(*change)
            entries = self._entries(*change)
            self._add(Change(service=after.name, action=ChangeAction.UPDATE, key=key, before=was, after=will, entries=entries))

    def _entries(self, field: str, before: str, after: str) -> tuple[str, ...]:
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
        while (place := self._places.get((service, key))) is None and key:
            key = key.rpartition(".")[0]
        return place
