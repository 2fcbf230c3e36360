"""The JSON schemas of the stack file and of a source's settings, for editors and as a test oracle.

The stack file loader does not use its schema: the readers in `read/` give better errors, with positions, units and suggestions.
Tests check that both accept the same documents. The small settings file is validated by its schema (`gitops.settings`).

The schemas are in this package so that the wheel includes them. `schemas/` has copies rather than symlinks, because an editor
that fetches a symlink by URL gets only the link text. `make key-reference` writes the plain keys (`spec.plain`) into the
stack file's schema and copies it. Tests keep the copies identical.
"""

from __future__ import annotations

from importlib.resources import files


def schema_text(of: str = "stack") -> str:
    """Return a bundled JSON Schema (draft-07). `of` is "stack" for stack files, or "settings" for a GitOps repository's
    `.stackd.yaml`.
    """
    return files("stackd.spec").joinpath(f"{of}.schema.json").read_text("utf-8")
