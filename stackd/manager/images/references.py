"""Finds the content that the cluster state references. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain

from stackd.engine.state.model import Cluster, Row, SpecRow
from stackd.engine.state.view import View
from stackd.spec.syntax.mounts import contents_of as mounted_contents


def contents_of(row: Row) -> Iterator[str]:
    """Yield the digests of the blobs (mounted files and image archives) that a stored record references."""
    match row:
        case SpecRow():
            yield from mounted_contents(row.spec)
        case Cluster():
            yield from {image.layout or image.content for image in row.images}


def needed_contents(view: View) -> set[str]:
    """Return the digests of all blobs that the cluster state references. Layouts reference further ones."""
    rows: Iterable[Row] = chain(view.specs.values(), () if view.cluster is None else (view.cluster,))
    return {digest for row in rows for digest in contents_of(row)}
