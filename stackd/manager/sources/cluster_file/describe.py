"""Describes the cluster's state as the entries of a cluster file, with their secrets in plaintext. No I/O."""

from __future__ import annotations

import base64
from collections.abc import Container, Iterable
from typing import Any

from stackd.base.ids import NodeId
from stackd.base.records import Pairs
from stackd.base.time import Instant
from stackd.engine.state.model import ENTRY_LABEL, PUBLIC_ADDRESS_LABEL, Config, Node, Secret, Source, User
from stackd.engine.state.model.environment_keys import EnvironmentKey
from stackd.engine.state.routes.entry_dns import public_addresses
from stackd.engine.state.routes.lookups import DEFAULT_INGRESS_PORTS, ingress_ports
from stackd.engine.state.sources.cluster_file_entries import stored_entries
from stackd.engine.state.values import Acme, BackupTarget, FileKey, IngressSettings, SealedLogin
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.core.source_secrets import unseal_credentials
from stackd.manager.deploy.sops import identities
from stackd.manager.images.registry_logins import unseal_login
from stackd.manager.ingress.key_labels import EXTERNAL_ACCOUNT
from stackd.manager.volumes.targets import unseal_target
from stackd.spec.cluster_file.columns import FILE_KINDS, Key
from stackd.spec.cluster_file.keys import NODES, key_of
from stackd.spec.stack import BackupSettings, NetworkSpec
from stackd.spec.yaml.writer import yaml_text


def describe_cluster(view: View, sealer: BlobSealer, only: Container[str] | None = None) -> dict[str, Any]:
    """Return every entry that a cluster file could declare, or `only` these. Of the nodes, it has those that are declared."""
    found = ((path, stored) for path, stored in stored_entries(view).items() if only is None or path in only)
    return {path: _describe(view, sealer, key_of(path), stored) for path, stored in found}


def describe_labels(labels: Pairs) -> dict[str, Any]:
    """Return the entry of a node with these labels."""
    ports = ingress_ports(Node(id=NodeId(""), created_at=Instant(0), labels=labels))
    entry = "" if ports is None else "on" if ports == DEFAULT_INGRESS_PORTS else f"{ports[0]}:{ports[1]}"
    others = tuple(one for one in labels if one[0] not in (ENTRY_LABEL, PUBLIC_ADDRESS_LABEL))
    return _group(NODES, entry=entry, public_addresses=public_addresses(labels), labels=others)


def _describe(view: View, sealer: BlobSealer, key: Key, stored: Any) -> Any:
    match stored:
        case None:
            return key.default
        case BackupSettings():
            return _group(key, stored)
        case Acme():
            secret = stored.sealed_eab_key and sealer.open_blob(stored.sealed_eab_key, EXTERNAL_ACCOUNT)
            return _group(key, stored, roots=stored.roots.decode(), eab_key=base64.urlsafe_b64encode(secret))
        case IngressSettings():
            return _group(key, stored, middlewares=yaml_text(dict(stored.middlewares)) if stored.middlewares else "")
        case Secret() | Config():
            blob = view.blobs.get(stored.digest)
            assert blob is not None
            return _group(key, stored, file=sealer.open_blob(blob.data, blob.digest) if blob.sealed else blob.data)
        case NetworkSpec():
            return _group(
                key,
                stored,
                pools=tuple({one.name: getattr(pool, one.name) for one in key["pools"].keys} for pool in stored.pools),
            )
        case SealedLogin():
            return _group(key, unseal_login(stored, sealer.open_blob))
        case BackupTarget():
            repository = unseal_target(stored, sealer.open_blob)
            return _group(key, repository, variables="\n".join(map("=".join, sorted(repository.variables))))
        case User():
            return _group(key, stored.limit, stored.oidc, role=stored.role.value)
        case Source():
            return _group(key, stored, unseal_credentials(stored, sealer), git=stored.location)
        case EnvironmentKey():
            return _group(key, stored, age_keys=_private_keys(stored.keys, sealer))
        case _ if key is NODES:
            return describe_labels(stored)
        case _:
            return _private_keys(stored, sealer) if key.name == "age_keys" else stored


def _group(group: Key, *records: object, **values: Any) -> dict[str, Any]:
    """Fill the keys of a group from `values`, or else from the first of `records` that has their field."""

    def value_of(key: Key) -> Any:
        field = key.field or key.name
        value = values.get(key.name, next((getattr(one, field) for one in records if hasattr(one, field)), key.default))
        return value.encode() if key.kind in FILE_KINDS and isinstance(value, str) else value

    return {key.name: value_of(key) for key in group.keys}


def _private_keys(keys: Iterable[FileKey], sealer: BlobSealer) -> bytes:
    return "\n".join(reversed(identities(keys, sealer))).encode()
