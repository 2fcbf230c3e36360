"""Finds the Compose files of which only their owner knows how they are deployed, for `stackd import repo`. Does no I/O.

The import leaves them out, because their order is in a deployment script, and a wrong guess would be deployed.
"""

from __future__ import annotations

import posixpath
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping

from stackd.gitops.layout.candidates import derived_name, is_set_aside, is_variant
from stackd.gitops.layout.discovery import is_conventional
from stackd.gitops.layout.not_stacks import services_in

_INCLUDE = re.compile(rb"^include:", re.MULTILINE)
_COMMENTED_ITEM = re.compile(
    rb"""^[ \t]*#[ \t#]*-[ \t]*(?:path:[ \t]*)?["']?(?:\$\{?\w+\}?/)?([\w./-]+\.ya?ml)""", re.MULTILINE
)


def doubtful_files(texts: Mapping[str, bytes], unused: Collection[str]) -> dict[str, str]:
    """Return the reason for each doubt, by path. `texts` has all YAML files, and `unused` those that are no part of a stack.

    A file with a conventional name is what Compose runs without options, so the files beside it cast no doubt on it.
    """
    folders: dict[str, dict[str, Mapping[str, bool]]] = defaultdict(dict)
    for path in sorted(unused):
        if not is_set_aside(path) and (services := services_in(texts[path])):
            folders[posixpath.dirname(path)][path] = dict.fromkeys(services, True) if _INCLUDE.search(texts[path]) else services
    related = {path: why for files in folders.values() for path, why in _related(files) if not is_conventional(path)}
    return related | {path: why for path, why in _commented_out(texts) if path in unused}


def _related(files: Mapping[str, Mapping[str, bool]]) -> Iterator[tuple[str, str]]:
    """Yield the files of one directory that seem to belong to the same stack. The later reason for a file is the better one."""
    variants = defaultdict(list)
    for path in (path for path in files if is_variant(path) or is_conventional(path)):
        variants[derived_name(path, "")].append(path)
    for first, *others in variants.values():
        for path in others:
            yield from ((one, f"may be merged with {other}, or replace it") for one, other in ((first, path), (path, first)))
    for path, services in files.items():
        if partial := [name for name, is_whole in services.items() if not is_whole]:
            yield path, f"only changes the service {partial[0]}, so it needs a base file"
            yield from ((base, f"may be the base of {path}") for base, own in files.items() if all(map(own.get, partial)))


def _commented_out(texts: Mapping[str, bytes]) -> Iterator[tuple[str, str]]:
    for path, text in texts.items():
        for item in _COMMENTED_ITEM.findall(text) if _INCLUDE.search(text) else ():
            yield posixpath.normpath(posixpath.join(posixpath.dirname(path), item.decode())), f"is commented out in {path}"
