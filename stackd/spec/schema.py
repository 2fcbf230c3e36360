"""The JSON schemas of the stack file, a source's settings and the cluster file, for editors and `stackd validate`.

The stack file loader does not use its schema: the readers in `read/` give better errors, with positions, units and suggestions.
Tests check that both accept the same documents. The small settings file is validated by its schema (`gitops.settings.file`).

The schemas are committed in `schemas/`, where editors fetch them, and `setup.py` copies them into the built package.
`make key-reference` writes the keys of `spec.plain` and `spec.extension` into the stack file's schema.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from importlib.abc import FileLoader


def schema_text(of: str = "stack") -> str:
    """Return the JSON Schema (draft-07) called "stack", "settings" or "cluster"."""
    if of == "cluster":
        from stackd.spec.cluster_file.schema import cluster_schema_text  # lazy import: most commands don't need its keys

        return cluster_schema_text()
    installed = Path(__file__).with_name(f"{of}.schema.json")
    try:
        return cast("FileLoader", __spec__.loader).get_data(str(installed)).decode()  # in a daemon, the pinned file
    except FileNotFoundError:
        return (installed.resolve().parents[2] / "schemas" / installed.name).read_text("utf-8")
