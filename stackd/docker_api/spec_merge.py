"""Three-way merge of a Docker client's changes into a stored service spec.

`docker service update` sends back the whole spec from `inspect`, with some fields changed. Docker's JSON can't express many
stack file settings, such as devices, dependencies and the guarantee that a replica never runs twice, so storing the spec as
sent would drop them. Only the fields that differ from the inspected spec are written.
"""

from __future__ import annotations

from collections import deque

import msgspec


def merge_spec[T](stored: T, shown: T, sent: T) -> T:
    """Apply a Docker client's edits to the `stored` service spec, keeping the settings that Docker's JSON can't express. The
    edits are the differences between the spec that the client was `shown` and the one it `sent` back. List entries that it
    didn't change keep their stored value.
    """
    if shown == sent:
        return stored
    if isinstance(stored, msgspec.Struct) and type(stored) is type(shown) is type(sent):
        fields = {
            name: merge_spec(getattr(stored, name), getattr(shown, name), getattr(sent, name))
            for name in stored.__struct_fields__
        }
        changed: T = msgspec.structs.replace(stored, **fields)
        return changed
    if isinstance(stored, tuple) and isinstance(shown, tuple) and isinstance(sent, tuple) and len(stored) == len(shown):
        known: dict[object, deque[object]] = {}  # entries can look alike, such as ports that differ only in their host IP
        for appearance, entry in zip(shown, stored, strict=True):
            known.setdefault(appearance, deque()).append(entry)
        entries: T = tuple(known[entry].popleft() if known.get(entry) else entry for entry in sent)  # type: ignore[assignment]
        return entries
    return sent
