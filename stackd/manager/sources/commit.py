"""A commit as one source would deploy it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from stackd.engine.state.model.builds import Build
from stackd.gitops.snapshot import SourceSnapshot
from stackd.spec.load import LoadedStack


@dataclass(frozen=True, slots=True)
class SourceCommit:
    """The stacks of `snapshot` name the images of their `builds`, as far as these exist. `unbuilt` has those stacks as read."""

    source: str
    snapshot: SourceSnapshot
    builds: tuple[Build, ...] = ()
    unbuilt: Mapping[str, LoadedStack] = field(default_factory=dict)
