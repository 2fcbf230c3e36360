"""Exports the cluster's state as a cluster file. No secret leaves this module in plaintext."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from stackd.api.views import rfc3339
from stackd.base.errors import Refused
from stackd.base.ids import NodeId
from stackd.engine.state.sources.cluster_file_entries import declaration, managing_source
from stackd.engine.state.view import View
from stackd.gitops.git.remote import repository_of
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.core.lookup import node_name
from stackd.manager.sources.cluster_file.describe import describe_cluster, describe_labels
from stackd.spec.cluster_file.keys import CLUSTER_FILE, SOURCES, entries_in
from stackd.spec.cluster_file.write import write_cluster_file

_ACCESS_KEYS = ("git", "ssh_key", "known_hosts", "token", "username", "ca")
"""The keys that a source in the cluster file's own repository inherits."""

_ENCRYPTION = "settings.encrypt_traffic"


def export_files(view: View, sealer: BlobSealer, others: Sequence[str], repositories: Sequence[str] = ()) -> dict[str, bytes]:
    """Return the cluster file and its secrets, encrypted for the recovery key and `others`."""
    from stackd.security.sops.file import encrypt  # lazy import: few clusters use SOPS

    text, secrets = write_cluster_file(exported_entries(view, sealer, repositories))
    recipients = list(dict.fromkeys((*(key.recipient for key in declaration(view).recovery_keys[-1:]), *others)))
    if secrets and not recipients:
        hint = "run `stackd secret keygen --recovery FILE`, or name an age key with --for"
        raise Refused("secret.file.no_key", "cannot export the cluster's secrets: it has no recovery key", hint=hint)
    now = f"{(rfc3339(view.now) or '')[:19]}Z"
    return {path: encrypt(data, path, recipients, now) for path, data in secrets.items()} | {CLUSTER_FILE: text.encode()}


def exported_entries(view: View, sealer: BlobSealer, repositories: Sequence[str] = ()) -> dict[str, Any]:
    """Return the entries that describe the whole cluster, including the nodes that aren't declared yet.

    Until a source manages the cluster, `repositories` tells which sources share the file's repository, and so its login.
    """
    entries, names = describe_cluster(view, sealer), entry_names(view)
    if entries.get(_ENCRYPTION):
        entries[_ENCRYPTION] = None  # a rebuilt cluster is a new one, so it encrypts without being told
    for one in declaration(view).nodes:
        entries[f"nodes.{one.name}"] |= {"role": one.role.value}
    for node in view.nodes.values():
        entries[f"nodes.{names[node.id]}"] = describe_labels(node.labels) | {"id": node.id, "role": node.role.value}
    sources = entries_in(entries, SOURCES)
    if (source := managing_source(view)) is not None:
        inheriting = [one for one in sources.values() if all(one[key] == sources[source.name][key] for key in _ACCESS_KEYS)]
    else:
        near = [
            one for one in sources.values() if repository_of(one["git"]) in repositories and (one["token"] or one["ssh_key"])
        ]
        inheriting = (
            near if len({repository_of(one["git"]) for one in near}) == 1 else []
        )  # a checkout may have several remotes
    for value in inheriting:
        value |= {key: SOURCES[key].default for key in _ACCESS_KEYS}
    return entries


def entry_names(view: View) -> dict[NodeId, str]:
    """Return the entry that each node is bound to, or else a free name that is made from its host name."""
    declared = declaration(view).nodes
    names, taken = {one.node_id: one.name for one in declared}, {one.name for one in declared}
    for node in sorted(view.nodes.values(), key=lambda one: (one.created_at, one.id)):
        name = re.sub(r"^[^A-Za-z0-9]+|[^A-Za-z0-9_.-]", "", node_name(view, node.id))[:200] or "node"
        taken.add(names.setdefault(node.id, f"{name}-{node.id[:8]}" if name in taken else name))
    return names
