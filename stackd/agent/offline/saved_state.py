"""The part of a leader's messages that a node needs after a reboot, beside its tasks and overlay networks. No secrets."""

from __future__ import annotations

import logging
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from stackd.api.agent.messages import FileContent
from stackd.base.records import Record, encode
from stackd.ingress.desired_state import NO_INGRESS, IngressRoute, NodeIngress
from stackd.net.kernel.host_interfaces import HostInterfaces
from stackd.net.probes.paths import ProbePeers
from stackd.net.routing_mesh.desired_state import NO_MESH, NodeMeshPorts
from stackd.spec.stack import NetworkSpec
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)


class SavedState(Record):
    """The desired state that a node last received, during the host's boot `boot`. `machine` is from `machine_identity`."""

    boot: str = ""
    machine: str = ""
    configs: tuple[FileContent, ...] = ()
    networks: tuple[NetworkSpec, ...] = ()
    mesh: NodeMeshPorts = NO_MESH
    ingress: NodeIngress = NO_INGRESS
    peers: ProbePeers = ProbePeers()


def load_state(path: Path) -> SavedState:
    """Read the saved state, or return an empty one, with which the node starts nothing."""
    try:
        return msgspec.msgpack.decode(path.read_bytes(), type=SavedState)
    except FileNotFoundError:
        return SavedState()
    except (OSError, msgspec.DecodeError) as error:
        log.warning("failed to read the state for a start without a leader: path=%s error=%s", path, error)
        return SavedState()


def save_state(path: Path, state: SavedState) -> None:
    """Write the state without the proxy's keys and passwords. Raises OSError, after deleting the outdated state."""
    webhooks = tuple(replace(webhook, secret="") for webhook in state.ingress.webhooks)
    ingress = replace(
        state.ingress, chains=(), answers=(), webhooks=webhooks, sites=tuple(map(_without_secrets, state.ingress.sites))
    )
    try:
        write_atomic(path, encode(replace(state, ingress=ingress)), mode=0o600, durable=True)
    except OSError:
        path.unlink(missing_ok=True)  # its routes may lack a newer access rule
        raise


def _without_secrets(route: IngressRoute) -> IngressRoute:
    """Block a route that needs a key or passwords. It would otherwise be served over plain HTTP, or to everybody."""
    needs_secrets = route.secure or (route.rules is not None and route.rules.basic_auth is not None)
    return replace(route, status=503, rules=None, auth=None, servers=()) if needs_secrets else route


def machine_identity() -> str:
    """Return what tells this machine from a clone of its disk, or "" if nothing does: the firmware's UUID, and the MAC
    addresses of the interfaces with a default route, or else of all that lead to other machines.
    """
    found = set()
    with suppress(OSError):
        found.add(Path("/sys/class/dmi/id/product_uuid").read_text().strip())
    with suppress(OSError):
        host = HostInterfaces.read()
        defaults = {route.index for route in host.routes if route.is_default}
        links = (link for link in host.uplinks if link.index in defaults or not defaults)
        found.update(link.hardware_address.hex(":") for link in links if any(link.hardware_address))
    return " ".join(sorted(found))
