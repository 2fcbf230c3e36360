"""Adds the cluster file to the snapshot of the source that manages the cluster, and interprets its entries for sources."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgspec

from stackd.base.errors import Refused, SpecErrors, StackdError
from stackd.engine.state.model import Source
from stackd.gitops.git.credentials import Credentials
from stackd.gitops.git.remote import validate_path
from stackd.gitops.quoted_values import without_quoted_values
from stackd.gitops.snapshot import ReadResult
from stackd.spec.cluster_file.columns import Key
from stackd.spec.cluster_file.keys import SOURCES, Entries, entries_in
from stackd.spec.cluster_file.read import read_cluster_file
from stackd.spec.files import Files

DEFAULT_NAME = "cluster"
"""Name of the managing source after a rebuild, if the file has no entry for it."""

OWN_KEYS = ("environment", "suffix", "interval", "allow", "signers", "on_failure", "hook_secret", "builder", "auto_builder")
"""The keys of the managing source that a rebuild takes from its entry. The location and the login are typed."""


def with_cluster_file(reading: ReadResult, files: Files) -> ReadResult:
    """Add the cluster file among `files`, or its errors. Its source needs no stacks."""
    reading = replace(reading, warnings=tuple(one for one in reading.warnings if one.code != "source.stacks.none"))
    try:
        return replace(reading, cluster_file=read_cluster_file(files))
    except SpecErrors as error:
        return replace(reading, problems=(*map(without_quoted_values, error.problems), *reading.problems))


def fields_for(record: type[msgspec.Struct], group: Key, value: Any) -> dict[str, Any]:
    """Return the values of a group that are fields of `record`, with the contents of files as text."""
    fields = {field: value[key.name] for key in group.keys if (field := key.field or key.name) in record.__struct_fields__}
    try:
        return {name: one.decode() if isinstance(one, bytes) else one for name, one in fields.items()}
    except UnicodeDecodeError:
        raise StackdError("cluster.file.secret", "one of its files is not UTF-8 text") from None


def source_fields(value: Any) -> dict[str, Any]:
    """Convert the entry of a source to the fields of the request that adds it, apart from its name and URL."""
    credentials = Credentials(**fields_for(Credentials, SOURCES, value))
    return fields_for(Source, SOURCES, value) | {"interval_ns": value["interval"] or None, "credentials": credentials}


def own_entry(entries: Entries, url: str, ref: str, path: str) -> tuple[str, Any]:
    """Return the name and the entry of the source that reads a cluster file: the marked one, or else the one at the file's own
    location, as in an export from before any source was marked. Raises Refused if there are several.
    """
    sources = entries_in(entries, SOURCES)
    found = [name for name, one in sources.items() if one["manages_cluster"]] or [
        name
        for name, one in sources.items()
        if (one["git"] or url, one["ref"], validate_path(one["path"]), one["after"]) == (url, ref, validate_path(path), "")
    ]
    if len(found) > 1:
        hint = "set `manages_cluster: true` on exactly one source"
        raise Refused("cluster.file.source", f"cannot tell which of {', '.join(found)} manages the cluster", hint=hint)
    name = found[0] if found else DEFAULT_NAME
    return name, sources.get(name, SOURCES.default)
