"""The JSON schemas of the stack file, a source's settings and the cluster file, for editors and `stackd validate`.

The stack file loader does not use its schema: the readers in `read/` give better errors, with positions, units and suggestions.
Tests check that both accept the same documents. The small settings file is validated by its schema (`gitops.settings`).

The schemas are in this package so that the wheel includes them. `schemas/` has copies rather than symlinks, because an editor
that fetches a symlink by URL gets only the link text. `make key-reference` writes the plain keys (`spec.plain`) into the
stack file's schema and copies it. Tests keep the copies identical.
"""

from __future__ import annotations

from importlib.resources import files


def schema_text(of: str = "stack") -> str:
    """Return the JSON Schema (draft-07) called "stack", "settings" or "cluster"."""
    if of == "cluster":
        from stackd.spec.cluster_file.schema import cluster_schema_text  # lazy import: most commands don't need its keys

        return cluster_schema_text()
    return files("stackd.spec").joinpath(f"{of}.schema.json").read_text("utf-8")
