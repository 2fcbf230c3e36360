"""The records that describe the environment of a deployment, and a stack that is a preview (design/sources)."""

from __future__ import annotations

from stackd.base.records import Record
from stackd.base.time import Duration, Instant

PREVIEW_ID_LENGTH = 6


class DeployEnvironment(Record):
    """The target environment of a deployment, such as staging, which selects the overlay files of its stacks. `name` is "" if
    there is none.

    - `external_volumes`: the volumes that the files mark `external`, which other environments may therefore use too.
    - `preview_id`, `preview_ns`: set if the stacks are previews, which are removed after that time. Existing previews keep
      their own ID.
    - `suffix`: what was appended to the stacks' names. Deployments with different suffixes count as different environments,
      even with the same `name`.
    """

    name: str = ""
    external_volumes: tuple[str, ...] = ()
    preview_id: str = ""
    preview_ns: Duration = Duration(0)
    suffix: str = ""


class Preview(Record):
    """A temporary stack, which is removed at `expires_at`. `volumes` are all that it has created, and are deleted with it.
    Their names end with `id`, so they can't collide with a volume that already exists on a node.

    The preview of a pull request has no `expires_at`, and is removed with its source.
    """

    id: str
    expires_at: Instant
    volumes: tuple[str, ...] = ()
