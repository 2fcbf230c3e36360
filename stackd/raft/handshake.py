"""Authenticates the peer of a new Raft connection by checking its TLS certificate against its Hello message."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from stackd.base.records import decoder
from stackd.raft.credentials import PeerCredentials
from stackd.raft.peers import Hello
from stackd.raft.stream import StreamBroken

MAX_HELLO_BYTES = 4096

_decode_hello = decoder(Hello).decode


def verify_peer_certificate(
    certificate: Mapping[str, Any], credentials: PeerCredentials, own_id: str, dialled: str | None
) -> str:
    """Return the node ID in a Raft peer's TLS certificate, after checking that the peer is another manager and, on an outbound
    connection, the node that was `dialled`.

    Raises StreamBroken with raft.peer.untrusted or .wrong_node.
    """
    try:
        name = credentials.node_id_of(certificate)
    except ValueError as exc:
        raise StreamBroken("raft.peer.untrusted", str(exc)) from exc
    if dialled is not None and name != dialled:
        raise StreamBroken("raft.peer.wrong_node", f"connected to node {name} at the address of node {dialled}")
    if name == own_id:
        raise StreamBroken("raft.peer.wrong_node", f"the peer presented this node's own identity, {name}")
    return name


def verify_hello(frame: bytes, ours: Hello, name: str) -> Hello:
    """Decode the first message on a Raft connection. Check that its protocol version and cluster ID match `ours`, and that its
    node ID is `name`, the one in the peer's certificate.

    Raises StreamBroken with raft.peer.garbage, .protocol, .other_cluster or .wrong_node.
    """
    try:
        hello: Hello = _decode_hello(frame)
    except msgspec.DecodeError as exc:
        raise StreamBroken("raft.peer.garbage", "the peer's first frame is not a hello message") from exc
    if hello.protocol != ours.protocol:
        message = f"the peer uses protocol version {hello.protocol}, but this node uses version {ours.protocol}"
        raise StreamBroken("raft.peer.protocol", message)
    if hello.cluster != ours.cluster:
        raise StreamBroken("raft.peer.other_cluster", f"the peer belongs to cluster {hello.cluster}")
    if hello.node != name:
        raise StreamBroken(
            "raft.peer.wrong_node", f"the peer claims to be node {hello.node}, but its certificate is for node {name}"
        )
    return hello
