"""Finds the changes by commands that outlast a commit, and notices when the cluster and its file agree again."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from stackd.base.errors import Refused
from stackd.engine.admit.inputs import ReportAgreement
from stackd.engine.state.model import CertificateAuthority, Cluster, Config, Network, Node, Secret, Source, User
from stackd.engine.state.model.cluster_file import DeclaredEntry
from stackd.engine.state.sources.cluster_file_entries import declaration, drifted_entries, fingerprints
from stackd.engine.state.view import View
from stackd.manager.core.controller import Controller
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.core.writer import Writer
from stackd.manager.sources.cluster_file.describe import describe_cluster
from stackd.manager.sources.cluster_file.merge import EntryMerger
from stackd.manager.sources.git_settings import server_of
from stackd.spec.cluster_file.keys import ENVIRONMENTS, SOURCES, Entries, entries_in, key_of


def kept_entries(
    view: View, merger: EntryMerger, records: Sequence[DeclaredEntry], declared: Entries, present: Entries
) -> dict[str, Any]:
    """Return the value of each entry that will differ from a commit's file, or None for one that stays removed."""
    last, drifted = {one.path: one for one in declaration(view).entries}, set(drifted_entries(view))
    values = {one.path: declared[one.path] for one in records}
    for new in (one for one in records if one.path in drifted):
        path, ours = new.path, present.get(new.path)
        values[path] = merger.merge(last[path], new, declared[path], ours) if path in last else ours
    removed = {path for path, value in values.items() if value is None}
    for name, value in entries_in(values, ENVIRONMENTS).items():
        bound = {key: tuple(one for one in value[key] if f"{key}.{one}" not in removed) for key in ("sources", "users")}
        values[f"environments.{name}"] = value | bound
    differing = (one.path for one in records if not merger.agrees(one, values[one.path]))
    return {path: values[path] for path in differing if values[path] != declared[path]}


def check_token_stays(path: str, merged: Any, *sides: Any) -> None:
    """Raise Refused if a merged source would send the token of one side to the server of the other."""
    if key_of(path) is SOURCES and merged is not None and merged["token"]:
        server = server_of(merged["git"])
        if not any((server_of(one["git"]), one["token"]) == (server, merged["token"]) for one in sides):
            raise Refused("source.credentials.elsewhere", f"its token is not meant for {server}")


def agreeing_entries(view: View, sealer: BlobSealer) -> list[DeclaredEntry]:
    """Return the drifted entries that have the file's value again. Fingerprints can't tell, because ciphertexts differ."""
    if not (drifted := set(drifted_entries(view))):
        return []
    present, merger = describe_cluster(view, sealer, drifted), EntryMerger(sealer.secret_digest)
    return [one for one in declaration(view).entries if merger.agrees(one, present.get(one.path))]


def drift_watch(writer: Writer, sealer: BlobSealer) -> Controller:
    """Return the controller that ends the report of a difference once a command has restored the file's value."""

    async def reconcile() -> None:
        if found := agreeing_entries(writer.view, sealer):
            stored = fingerprints(writer.view, (one.path for one in found))
            await writer.submit(ReportAgreement(entries=tuple(found), fingerprints=stored))

    return Controller("drift", reconcile, (CertificateAuthority, Cluster, Config, Network, Node, Secret, Source, User))
