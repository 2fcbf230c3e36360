"""What a client has changed of a spec that has more than it was shown.

`docker service update` sends back the whole spec that `inspect` gave it, with a field changed. Docker's JSON has no word for
much of what a stack file says, such as devices, fences and dependencies, so taking the spec as it came would remove all that.
Only what differs from what was shown is written.
"""

from __future__ import annotations

from typing import TypeVar

import msgspec

T = TypeVar("T")


def merged(stored: T, shown: T, sent: T) -> T:
    """`stored` with everything in which `sent` differs from `shown`. In lists, an entry that was shown as well stays as it is
    stored."""
    if shown == sent:
        return stored
    if isinstance(stored, msgspec.Struct) and type(stored) is type(shown) is type(sent):
        fields = {
            name: merged(getattr(stored, name), getattr(shown, name), getattr(sent, name)) for name in stored.__struct_fields__
        }
        changed: T = msgspec.structs.replace(stored, **fields)
        return changed
    if isinstance(stored, tuple) and isinstance(shown, tuple) and isinstance(sent, tuple) and len(stored) == len(shown):
        known = dict(zip(shown, stored, strict=True))
        entries: T = tuple(known.get(entry, entry) for entry in sent)  # type: ignore[assignment]
        return entries
    return sent
