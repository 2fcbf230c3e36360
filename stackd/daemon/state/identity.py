"""The node's identity in `node.json`: IDs assigned at first use, and the settings needed before the Raft log can be read."""

from __future__ import annotations

from pathlib import Path

import msgspec

from stackd.base.errors import StackdError
from stackd.base.ids import Entropy, NodeId, new_id
from stackd.security.keyfile import REPLACE_NODE_HINT
from stackd.util.files import write_atomic

_NAME = "node.json"


class AdvertisedHost(msgspec.Struct, frozen=True, kw_only=True):
    """The host part of a node's advertise address, with the results of its last check.

    - `ip`: the host's IP address, or "" if it is a name without a usable one.
    - `was_local`: an interface has had that address. One behind NAT never is on an interface.
    - `is_lost`: no interface has it any more.
    - `is_unreachable`: the cluster could not reach it when the node joined.
    """

    host: str = ""
    ip: str = ""
    was_local: bool = False
    is_lost: bool = False
    is_unreachable: bool = False


class Identity(msgspec.Struct, frozen=True, kw_only=True):
    """A node's saved identity and settings.

    - `executor`: the resolved executor, which doesn't change while its tasks may be running.
    - `docker_host`: the Docker Engine's address, so that a later `stackd down` finds the containers without options.
    - `listen`, `advertise`: the node's HOST:PORT addresses as a manager, or "" in a single-node cluster.
    - `managers`: the last known manager addresses.
    - `membership`: the Raft members when this node became a manager (`raft.membership`), or b"" if it created the cluster. It
      applies until the log records a newer membership.
    - `is_executor_explicit`: `executor` was given as an option at some start, instead of being detected.
    """

    node_id: NodeId
    cluster_id: str
    executor: str
    docker_host: str = ""
    listen: str = ""
    advertise: str = ""
    managers: tuple[str, ...] = ()
    membership: bytes = b""
    data_path_address: str = ""
    data_path_port: int = 0
    """The node's address for traffic between tasks, and the cluster's UDP port for it. Empty values select the defaults."""
    is_executor_explicit: bool = False
    local_advertise: str = ""
    """The last value of `advertise` that was an address of this host. One behind NAT never is."""
    advertise_carries_traffic: bool = False
    """True if the user typed `advertise` when the node created or joined its cluster. Versions up to 1.2 didn't record that."""
    advertised_host: AdvertisedHost = AdvertisedHost()
    joined_at: str = ""
    joined_manager: str = ""
    """The address at which this node joined, and the one that this manager advertises, if only the first one answered."""


def load_identity(data_dir: Path) -> Identity | None:
    """Return the node's identity, or None for a new directory. Raises StackdError("daemon.identity.damaged")."""
    path = data_dir / _NAME
    try:
        return msgspec.json.decode(path.read_bytes(), type=Identity)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError as exc:
        raise StackdError(
            "daemon.identity.damaged",
            f"cannot read the node's identity from {path}: {exc}",
            hint=REPLACE_NODE_HINT,
        ) from exc


def new_identity(entropy: Entropy, executor: str) -> Identity:
    """Create the identity of the first node of a new cluster."""
    return Identity(node_id=NodeId(new_id(entropy)), cluster_id=new_id(entropy), executor=executor)


def save_identity(data_dir: Path, identity: Identity) -> None:
    """Write the node's identity to `node.json` atomically and durably. Raises StackdError("daemon.identity.not_written")."""
    path = data_dir / _NAME
    try:
        write_atomic(path, msgspec.json.format(msgspec.json.encode(identity)) + b"\n", durable=True)
    except OSError as error:
        raise StackdError("daemon.identity.not_written", f"cannot write {path}: {error.strerror}") from error


def forget_identity(data_dir: Path) -> None:
    """Delete the node's identity file, `node.json`."""
    (data_dir / _NAME).unlink(missing_ok=True)
