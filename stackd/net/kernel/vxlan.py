"""VXLAN devices and their static forwarding entries, over rtnetlink.

A device neither learns nor floods. For each remote endpoint, an FDB entry names its host, and neighbour entries let the device
answer ARP and NDP requests itself. Dumps are parsed here, because they are large and periodic (linux/neighbour.h).
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import IPv6Address
from itertools import batched

from stackd.net.kernel.codec import ACK, CREATE_OR_REPLACE, HEADER_BYTES, encode, nested, split_attributes
from stackd.net.kernel.netlink import Netlink, dump_request

_TTL = 64
_NDA_DST, _NDA_LLADDR = 1, 2
_NTF_SELF, _NUD_PERMANENT = 0x2, 0x80
_AF_BRIDGE = 7

_BATCH_SIZE = 100
"""Maximum number of VXLAN forwarding entries changed in one netlink send. The kernel's acknowledgements must fit into the
socket's receive buffer.
"""


@dataclass(frozen=True, slots=True)
class VxlanEntries:
    """The static entries of a VXLAN device. `hosts` maps MAC addresses to hosts (the FDB), `neighbours` IP to MAC addresses."""

    hosts: Mapping[bytes, str] = field(default_factory=dict)
    neighbours: Mapping[str, bytes] = field(default_factory=dict)


class VxlanNetlink(Netlink):
    """An rtnetlink socket with operations on VXLAN devices."""

    def add_tunnel(
        self, name: str, vni: int, port: int, namespace: int, *, mtu: int, is_v6: bool = False, **attributes: object
    ) -> None:
        """Create a VXLAN device, still down, in the namespace of the descriptor `namespace`.

        Its UDP socket stays in the namespace of this netlink socket. Set `is_v6` if the hosts have IPv6 addresses. Raises
        FileExistsError if a device with this `vni` and `port` exists."""
        data = nested(
            IFLA_VXLAN_ID=vni,
            IFLA_VXLAN_PORT=port,
            IFLA_VXLAN_TTL=_TTL,
            IFLA_VXLAN_LEARNING=0,
            IFLA_VXLAN_PROXY=1,
            IFLA_VXLAN_LOCAL6="::" if is_v6 else None,
        )
        self.add_link(name, "vxlan", data, IFLA_MTU=mtu, IFLA_NET_NS_FD=namespace, **attributes)

    def entries(self, index: int) -> VxlanEntries:
        """Return the static forwarding database (FDB) and neighbour entries of the VXLAN device with this interface index."""
        hosts: dict[bytes, str] = {}
        neighbours: dict[str, bytes] = {}
        for family in (_AF_BRIDGE, socket.AF_INET, socket.AF_INET6):
            for message in self.dump(dump_request("RTM_GETNEIGH", family)):
                device, state, flags = struct.unpack_from("=4xiHB", message, HEADER_BYTES)
                entry = split_attributes(message, HEADER_BYTES + 12)
                if device != index or not state & _NUD_PERMANENT or not {_NDA_DST, _NDA_LLADDR} <= entry.keys():
                    continue
                address, mac = _format_address(entry[_NDA_DST]), entry[_NDA_LLADDR]
                if family != _AF_BRIDGE:
                    neighbours[address] = mac
                elif flags & _NTF_SELF:
                    hosts[mac] = address
        return VxlanEntries(hosts, neighbours)

    def update_entries(self, index: int, before: VxlanEntries, after: VxlanEntries) -> int:
        """Change the forwarding database (FDB) and neighbour entries of a VXLAN device from `before` to `after`. Return the
        number of entries added or replaced.
        """
        delete, replace = ("RTM_DELNEIGH", ACK, index), ("RTM_NEWNEIGH", CREATE_OR_REPLACE, index)
        removed = [_entry(*delete, host, mac, is_fdb=True) for mac, host in before.hosts.items() if mac not in after.hosts]
        removed += [_entry(*delete, ip, mac) for ip, mac in before.neighbours.items() if ip not in after.neighbours]
        added = [_entry(*replace, host, mac, is_fdb=True) for mac, host in after.hosts.items() - before.hosts.items()]
        added += [_entry(*replace, ip, mac) for ip, mac in after.neighbours.items() - before.neighbours.items()]
        for batch in batched(removed + added, _BATCH_SIZE):
            self.send_batch(b"".join(batch), ignore=(errno.ENOENT,))  # already deleted
        return len(added)


def canonical_address(address: str) -> str:
    """Return an IP address in canonical text form, so that it compares equal to the same address in a neighbour entry read from
    the kernel.
    """
    return _format_address(IPv6Address(address).packed if ":" in address else socket.inet_aton(address))


def _format_address(packed: bytes) -> str:
    return socket.inet_ntoa(packed) if len(packed) == 4 else str(IPv6Address(packed))


def _entry(kind: str, flags: int, index: int, address: str, mac: bytes, *, is_fdb: bool = False) -> bytes:
    """Encode a change of a neighbour entry or, with `is_fdb`, of an FDB entry."""
    family = _AF_BRIDGE if is_fdb else socket.AF_INET6 if ":" in address else socket.AF_INET
    fields = {"family": family, "ifindex": index, "state": _NUD_PERMANENT, "flags": _NTF_SELF if is_fdb else 0}
    return encode(kind, flags, fields, NDA_DST=address, NDA_LLADDR=mac.hex(":"))
