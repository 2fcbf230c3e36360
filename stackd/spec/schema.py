"""The JSON schemas of the stack file and of a source's settings, for editors and as the oracle of tests.

The loader of stack files never asks its schema: the readers in `read/` decide, because they know places, units and near misses.
Tests prove that both accept the same documents. Settings are small, and checked by theirs (`gitops.settings`). The schemas lie
here so that they are inside of the wheel; `schemas/` has copies, because an editor that fetches one by address would be handed
the text of a link instead of the file, and tests keep each two equal.
"""

from __future__ import annotations

from importlib.resources import files


def schema_text(of: str = "stack") -> str:
    """The schema (JSON Schema draft-07) as it is shipped, of the `stack` file or the `settings`."""
    return files("stackd.spec").joinpath(f"{of}.schema.json").read_text("utf-8")
