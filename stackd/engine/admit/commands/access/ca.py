"""Admission of changes to the cluster's certificate authority (CA).

Keys and secrets arrive sealed and certificates arrive signed, so this module does no cryptography. Each change names the CA
version that it is based on. If the CA has changed since, the change is rejected and the caller must read it again.
"""

from __future__ import annotations

import msgspec

from stackd.engine.admit.commands.access.sign_ins import end_sign_ins
from stackd.engine.admit.inputs import (
    Applied,
    CreateAuthority,
    FinishRootRotation,
    ReportExtendedRoots,
    RotateRoot,
    RotateToken,
)
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import CertificateAuthority
from stackd.engine.state.view import View


def create_authority(draft: Draft, given: CreateAuthority) -> Applied:
    """Store the cluster's CA unless one exists, so that a second `cluster init` keeps the first CA."""
    if draft.authority is not None:
        return Applied(changed=False, version=draft.authority.version)
    draft.put(msgspec.structs.replace(given.authority, created_at=draft.now, version=draft.next_version))
    draft.event("cluster.authority", "cluster", "certificate authority created", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def rotate_token(draft: Draft, given: RotateToken) -> Applied:
    authority = _authority_at_version(draft, given.version)
    changed = msgspec.structs.replace(authority, sealed_secrets=given.sealed_secrets, version=draft.next_version)
    draft.put(changed)
    draft.event("cluster.token", "cluster", f"{given.role} join token rotated", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def rotate_root(draft: Draft, given: RotateRoot) -> Applied:
    """Start rotating the cluster's root CA. If a rotation is already in progress, it switches to the root given here."""
    authority = _authority_at_version(draft, given.version)
    rotation = msgspec.structs.replace(given.rotation, started_at=draft.now)
    draft.put(msgspec.structs.replace(authority, rotation=rotation, version=draft.next_version))
    draft.event("cluster.root", "cluster", "root certificate rotation started", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def finish_root_rotation(draft: Draft, given: FinishRootRotation) -> Applied:
    authority = _authority_at_version(draft, given.version)
    rotation = authority.rotation
    if rotation is None:
        return Applied(changed=False, version=authority.version)
    if behind := nodes_with_old_root(draft):
        raise Refusal(
            "cluster.root.rotating",
            f"cannot finish the root rotation: {len(behind)} nodes still use a certificate of the old root",
        )
    draft.put(
        msgspec.structs.replace(
            authority,
            root_pem=rotation.root_pem,
            issuer=rotation.issuer,
            sealed_key=rotation.sealed_key,
            sealed_secrets=given.sealed_secrets,
            rotation=None,
            version=draft.next_version,
        )
    )
    end_sign_ins(draft, "the root certificate was rotated")  # a revoked certificate may have created them
    draft.event("cluster.root", "cluster", "root certificate rotation completed; new join tokens were generated")
    return Applied(changed=True, version=draft.next_version)


def extend_roots(draft: Draft, given: ReportExtendedRoots) -> Applied:
    authority = _authority_at_version(draft, given.version)
    draft.put(msgspec.structs.replace(authority, root_pem=given.root_pem, rotation=given.rotation, version=draft.next_version))
    draft.event("cluster.root", "cluster", "expired root certificate extended by a recovery on a manager")
    return Applied(changed=True, version=draft.next_version)


def nodes_with_old_root(view: View) -> list[str]:
    """Return the sorted IDs of the nodes whose certificate was not issued by the newest root CA.

    These nodes block the end of a rotation even when they are down, because they trust only the old root (semantics 20).
    """
    authority = view.authority
    if authority is None:
        return []
    newest = authority.rotation.issuer if authority.rotation is not None else authority.issuer
    certificates = ((node.id, view.node_statuses.get(node.id)) for node in view.nodes.values())
    return sorted(
        node_id
        for node_id, status in certificates
        if status is None or status.certificate is None or status.certificate.issuer != newest
    )


def _authority_at_version(draft: Draft, expected_version: int) -> CertificateAuthority:
    authority = draft.authority
    if authority is None:
        raise Refusal(
            "cluster.authority.missing", "the cluster has no certificate authority", "run `stackd cluster init` to create it"
        )
    if authority.version != expected_version:
        raise Refusal(
            "cluster.authority.stale", "the certificate authority was changed by another request", "retry the command"
        )
    return authority
