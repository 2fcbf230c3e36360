"""A manager's listen and advertise addresses, from the options or detected from the host's network."""

from __future__ import annotations

import contextlib
import fcntl
import ipaddress
import logging
import re
import socket
import struct
from collections.abc import Iterator
from dataclasses import dataclass

import msgspec

from stackd.api.transport.addresses import ManagerAddress, ip_version
from stackd.base.errors import Refused, StackdError
from stackd.daemon.state.data_dir import DataDir, NodeMode
from stackd.engine.state.values import NodeWarning
from stackd.net.constants import MESH_DEVICE
from stackd.net.kernel.default_routes import default_source
from stackd.net.kernel.netlink import Netlink

log = logging.getLogger(__name__)

ALL_INTERFACES = "0.0.0.0"
"""The default listen address. Managers serve other hosts, and certificates control access."""
ALL_IPV6_INTERFACES = "::"
"""The default listen address of a node that advertises an IPv6 address. It includes IPv4."""
_SIOCGIFADDR = 0x8915
_DOCKER_BRIDGE = re.compile(r"docker\d+|docker_gwbridge|br-[0-9a-f]{12}")


@dataclass(frozen=True, slots=True)
class Addresses:
    """A manager's addresses. `listen` is a local or wildcard address, and `advertise` is where other nodes reach it."""

    listen: ManagerAddress
    advertise: ManagerAddress


def resolve_addresses(listen: str, advertise: str, seen_as: str = "") -> Addresses:
    """Resolve the requested listen and advertise addresses (HOST[:PORT], or "" for the default). HOST may be an interface name.

    `seen_as` is this host's address as seen by another manager. Raises StackdError("api.address.bad") or
    Refused("daemon.advertise.unclear").
    """
    if not listen:
        found = resolve_addresses(ALL_INTERFACES, advertise, seen_as)
        return listening_for(found, found.advertise.host)
    listen_address = _resolve_interface(ManagerAddress.parse(listen))
    if not advertise:
        host = seen_as or (own_address() if _is_wildcard(listen_address.host) else listen_address.host)
        return Addresses(listen_address, ManagerAddress(host, listen_address.port))
    advertise_address = _resolve_interface(ManagerAddress.parse(advertise, listen_address.port))
    if _is_wildcard(advertise_address.host):
        raise Refused("daemon.advertise.unclear", f"cannot advertise the wildcard address {advertise_address.host}", hint=_HINT)
    return Addresses(listen_address, advertise_address)


def listening_for(addresses: Addresses, ip: str) -> Addresses:
    """Return `addresses` with the default listen address extended to IPv6, if other nodes will connect to the IPv6 `ip`."""
    if addresses.listen.host != ALL_INTERFACES or ip_version(ip) != 6:
        return addresses
    return Addresses(ManagerAddress(ALL_IPV6_INTERFACES, addresses.listen.port), addresses.advertise)


def update_addresses(former: Addresses, listen: str, advertise: str) -> Addresses:
    """Return a node's saved listen and advertise addresses (`former`) updated with new ones (HOST[:PORT], or "" to keep one). A
    node that listened only on its advertise address listens on the new one. Raises StackdError("api.address.bad") or
    Refused("daemon.advertise.unclear").
    """
    if not listen and not advertise:
        return former
    if not advertise:
        port = ManagerAddress.parse(listen).port
        return resolve_addresses(listen, str(ManagerAddress(former.advertise.host, port)))
    if not listen and former.listen.host == former.advertise.host:
        return resolve_addresses(str(ManagerAddress(ManagerAddress.parse(advertise).host, former.listen.port)), advertise)
    found = resolve_addresses(listen or str(former.listen), advertise)
    if listen or found.advertise.host == former.advertise.host:
        return found  # a restart with the same options opens no further port
    return listening_for(found, found.advertise.host)


def resolve_data_path(text: str) -> str:
    """Return the local IP address that `text` gives, directly or by its interface, or "" for "". Raises Refused."""
    host = _resolve_interface(ManagerAddress(text, 0)).host if text else ""
    with contextlib.suppress(ValueError):
        if not host or (not ipaddress.ip_address(host).is_unspecified and is_local_address(host)):
            return host
    text = f'data path address must be a non-zero IP address or network interface of this host, not "{text}"'
    raise Refused("api.address.bad", text, hint="run `ip address` to list this host's addresses and interfaces")


def is_local_address(host: str) -> bool:
    """Return True if `host` is a local IP address, or is a host name, which can't be checked."""
    try:
        version = ipaddress.ip_address(host).version
    except ValueError:
        return True
    with socket.socket(socket.AF_INET if version == 4 else socket.AF_INET6, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((host, 0))
        except OSError:
            return False
    return not _is_only_borrowed(host)


def _is_only_borrowed(host: str) -> bool:
    """Return True for an address that the host has lost, but that the routing mesh's device still has."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        return host == _address_of(probe, MESH_DEVICE) and host not in interface_addresses()


def interface_addresses() -> set[str]:
    """Return the host's IP addresses. The routing mesh's device only borrows the node's address, so it doesn't count."""
    with Netlink() as netlink:
        mesh = 0
        with contextlib.suppress(OSError):
            mesh = socket.if_nametoindex(MESH_DEVICE)
        return {str(address.ip) for index, address in netlink.addresses() if index != mesh}


def remember_local_address(data_dir: DataDir) -> None:
    """Record that the manager's advertise address is on this host, so that `address_warnings` can tell its loss from NAT."""
    identity = data_dir.identity
    if not is_local_address(ManagerAddress.parse(identity.advertise).host):
        return
    try:
        data_dir.save(msgspec.structs.replace(identity, local_advertise=identity.advertise))
    except StackdError as error:  # a manager runs without this note, and its next start tries again
        log.warning("failed to record that the advertise address is on this host: reason=%s", error.message)


def address_warnings(data_dir: DataDir) -> Iterator[NodeWarning]:
    """Yield a warning if this node is a manager that can't be reached at the address that it advertises."""
    identity = data_dir.saved_identity
    if identity is None or data_dir.mode is not NodeMode.MANAGER:
        return
    host = ManagerAddress.parse(identity.advertise).host
    listen = ManagerAddress.parse(identity.listen)
    if ip_version(host) == 6 and listen.host == ALL_INTERFACES:
        yield NodeWarning(
            code="daemon.listen.ipv4_only",
            effect="new nodes and other managers cannot connect to this manager",
            cause=f"it advertises the IPv6 address {host}, but listens on IPv4 addresses",
            hint=f"on the node, run `stackd service-unit install --listen-addr '[::]:{listen.port}'` with the daemon's other "
            "options",
        )
    if identity.advertise != identity.local_advertise or is_local_address(host):
        return
    try:
        present = own_address()
    except Refused:
        present = "ADDRESS"
    yield NodeWarning(
        code="daemon.address.gone",
        effect="other nodes and remote users may not reach this manager",
        cause=f"it advertises {host}, which is no longer an address of its host",
        hint=f"on the node, run `stackd service-unit install --advertise-addr {present}` with the daemon's other options",
    )


_HINT = "specify the address with --advertise-addr ADDRESS"


def own_address() -> str:
    """Return this host's outbound address: the IPv4 default route's source address, or else its only IPv4 address. A host
    without IPv4 gets the source address of its IPv6 default route.
    """
    if source := default_source(4):
        return source
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        found = sorted(set(_addresses(probe)))
    if len(found) == 1:
        return found[0]
    if not found and (source := default_source(6)):
        return source
    what = f"this host has {len(found)} addresses" if found else "this host has no address that other nodes can reach"
    raise Refused("daemon.advertise.unclear", what, hint=_HINT)


def _addresses(probe: socket.socket) -> Iterator[str]:
    """Yield the IPv4 address of each interface, except the loopback, Docker's bridges and the routing mesh's device."""
    for _, name in socket.if_nameindex():
        if name == MESH_DEVICE or _DOCKER_BRIDGE.fullmatch(name):
            continue
        address = _address_of(probe, name)
        if address and not ipaddress.ip_address(address).is_loopback:
            yield address


def _address_of(probe: socket.socket, interface: str) -> str:
    """Return the interface's IPv4 address, or "" if it has none (netdevice(7))."""
    try:
        result = fcntl.ioctl(probe.fileno(), _SIOCGIFADDR, struct.pack("256s", interface.encode()[:15]))
    except OSError:
        return ""
    return socket.inet_ntoa(result[20:24])


def _resolve_interface(address: ManagerAddress) -> ManagerAddress:
    """Replace an interface name in `address` with that interface's IP address. Raises Refused("daemon.advertise.unclear")."""
    if address.host not in (name for _, name in socket.if_nameindex()):
        return address
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        host = _address_of(probe, address.host)
    if not host:
        raise Refused("daemon.advertise.unclear", f"the interface {address.host} has no IPv4 address", hint=_HINT)
    return ManagerAddress(host, address.port)


def _is_wildcard(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


def check_free(listen: ManagerAddress) -> None:
    """Check in advance that the three consecutive ports that a manager listens on (gRPC, Raft and node joins) are free. Raises
    Refused("api.listen.failed").
    """
    family = socket.AF_INET6 if ":" in listen.host else socket.AF_INET
    for port in range(listen.port, listen.port + 3):
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind((listen.host, port))
                probe.listen(1)
            except OSError as exc:
                why = f"cannot listen on {listen.host}:{port}: {exc.strerror}"
                hint = "check whether another daemon is using the port, or choose another address with --listen-addr"
                raise Refused("api.listen.failed", why, hint=hint) from exc
