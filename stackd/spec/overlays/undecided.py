"""The hazard of an override file that Compose would merge, and that nobody has chosen or excluded.

Most such files are for development, so stackd never merges one by itself. But some hold a database's only volume.
"""

from __future__ import annotations

import posixpath

from stackd.spec.hazards import Hazard

OVERRIDE_IGNORED = "source.override.ignored"


def undecided_override(path: str) -> Hazard:
    """Return the hazard of the override file at `path`, which starts at the directory of `.stackd.yaml`."""
    name = posixpath.basename(path)
    return Hazard(
        code=OVERRIDE_IGNORED,
        subject=name,
        message=f"{path} is ignored: unlike Docker Compose, stackd does not merge it into {name.replace('.override', '')}",
        choices=("write `overrides: merge` in .stackd.yaml", f"write `exclude: [{path}]` there, if it is for development"),
    )
