"""Checks real-world stack files against the default host policy: most pass, and every violation has a source line.

As in `test_corpus.py`, the project is under /srv. Relative paths belong to the project and are not counted.
"""

from __future__ import annotations

from pathlib import Path

from stackd.engine.state.host_policy import DATA_FOLDERS, HostAccess, denied_access, host_access_of
from stackd.spec.load import LoadedDocument
from stackd.spec.resolve.stack import resolve
from tests.corpus.corpus_support import folders
from tests.support.stack_files.official_client import load_folder

SOCKET = "/var/run/docker.sock"


def requested_access(loaded: LoadedDocument) -> dict[str, list[HostAccess]]:
    """Return the host access that each service requests, even if the file's images or referenced files are missing."""
    spec = resolve(loaded.document, loaded.around, loaded.sources, loaded.problems).spec
    return {service.name: list(host_access_of(service.task)) for service in spec.services}


def passing(files: dict[Path, dict[str, list[HostAccess]]], *allowed: str) -> int:
    return sum(not any(denied_access(requests, allowed) for requests in services.values()) for services in files.values())


def test_default_host_policy_allows_most_corpus_files_and_locates_each_violation() -> None:
    loaded = {folder: load_folder(folder) for folder in folders()}
    files = {folder: requested_access(one) for folder, one in loaded.items()}
    for folder, services in files.items():
        for name, requests in services.items():
            for request in denied_access(requests, DATA_FOLDERS):
                position = loaded[folder].sources.position(f"services.{name}.{request.key}")
                assert position is not None
                print(f"{folder.name}/{position}: {name} {request.what}")
                assert request.path.rpartition("/")[2] in position.text or position.text.lstrip().startswith(
                    ("- type:", "- <<")
                )
    counts = [passing(files, *DATA_FOLDERS), passing(files, *DATA_FOLDERS, SOCKET), passing(files, "/srv/stack")]
    print(f"{len(files)} files: {counts[0]} pass, {counts[1]} with Docker's socket, {counts[2]} without the data folders")
    assert counts[0] >= 0.7 * len(files)
    assert counts[1] > counts[0] > counts[2]
