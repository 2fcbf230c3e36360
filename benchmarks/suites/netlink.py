"""`make bench NAME=netlink`: CPU time of pyroute2 and of hand-written netlink code, path by path; needs root.

set_up_ms          one small request: through `IPRoute`, with pyroute2's encoder on a plain socket, and hand-written
idle_20_tasks_ms   the dumps of links, addresses and routes that one reconcile reads for 20 tasks
neighbours_ms      the dump of the FDB and neighbour entries for 1,000 remote tasks
conntrack_ms       the dump of 1,000 UDP conntrack entries
backends_ms        encoding the 1,000 backends of one virtual IP

`value` is that of the code in use. Everything runs in new network namespaces. See design/networks.
"""

from __future__ import annotations

import argparse
import os
import socket
import struct
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from ipaddress import IPv4Interface

from pyroute2.iproute import IPRoute
from pyroute2.netlink.nfnetlink.nftsocket import nft_set_elem_list_msg

from benchmarks.suites.network import address, namespace
from benchmarks.support.figures import figure
from stackd.net.kernel.codec import ACK, DUMP, decode, encode, nested, raw_message
from stackd.net.kernel.conntrack import delete_flows
from stackd.net.kernel.netlink import NETLINK_NETFILTER, Netlink, NetlinkSocket, dump_request
from stackd.net.kernel.nftables import open_nft
from stackd.net.kernel.vxlan import VxlanEntries, VxlanNetlink
from stackd.net.overlay.load_balancer_netlink import encode_backend_update

TASKS, ENTRIES = 20, 1_000


def cpu_ms(call: Callable[[], object], repeats: int = 5) -> float:
    """Return the lowest CPU time of several calls, in milliseconds."""
    times = []
    for _ in range(repeats):
        began = time.thread_time()
        call()
        times.append(time.thread_time() - began)
    return min(times) * 1e3


def decode_dump(netlink: NetlinkSocket, kind: str, request: bytes, *names: str) -> list[object]:
    """Read the attributes `names` of each message of a dump with pyroute2."""
    messages = [decode(kind, message) for message in netlink.dump(request)]
    return [message.get_nested(*name.split(".")) for message in messages for name in names]


def measure_request(host: Netlink) -> None:
    with IPRoute() as ip:
        iproute = cpu_ms(lambda: ip.link("set", index=1, state="up"), 200)
    by_hand = cpu_ms(lambda: host.send_batch(raw_message(16, ACK, struct.pack("=4xiII", 1, 1, 1))), 200)
    encoder = cpu_ms(lambda: host.request("RTM_NEWLINK", ACK, {"index": 1, "flags": 1, "change": 1}), 200)
    figure("set_up_ms", encoder, "ms", iproute=iproute, by_hand=by_hand)


def measure_idle(host: Netlink, stack: ExitStack) -> None:
    bridge, tasks = host.add_bridge("bridge", b"\2\x42\0\0\0\1"), []
    for number in range(TASKS):
        path = stack.enter_context(namespace())
        task = stack.enter_context(Netlink.inside(path))
        task.set_up(1)
        with open(path) as file:
            for interface in (0, 1):
                mac = bytes((2, 0x42, 0, 1, interface, number))
                host.add_veth(f"t{number}-{interface}", bridge, f"eth{interface}", file.fileno(), mac)
                task.add_address(task.index(f"eth{interface}"), IPv4Interface(f"10.{interface}.0.{number + 2}/24"))
                task.set_up(task.index(f"eth{interface}"))
        tasks.append(task)

    def with_pyroute2() -> None:
        for netlink in (host, *tasks):
            decode_dump(netlink, "RTM_NEWLINK", dump_request("RTM_GETLINK", IFLA_EXT_MASK=8), "IFLA_IFNAME", "IFLA_MASTER")
        for netlink in tasks:
            decode_dump(netlink, "RTM_NEWADDR", dump_request("RTM_GETADDR"), "IFA_ADDRESS")
            decode_dump(netlink, "RTM_NEWROUTE", dump_request("RTM_GETROUTE"), "RTA_DST", "RTA_OIF")

    ours = cpu_ms(lambda: (host.links(), [(task.links(), task.addresses(), task.subnets()) for task in tasks]))
    figure("idle_20_tasks_ms", ours, "ms", pyroute2=cpu_ms(with_pyroute2))


def measure_neighbours(host: VxlanNetlink) -> None:
    with open("/proc/thread-self/ns/net") as file:
        host.add_tunnel("vxlan0", 1, 4789, file.fileno(), mtu=1450)
    index, macs = host.index("vxlan0"), {address(number): b"\2\x42" + number.to_bytes(4) for number in range(ENTRIES)}
    entries = VxlanEntries(dict.fromkeys(macs.values(), "192.0.2.1"), macs)
    writing = cpu_ms(lambda: host.update_entries(index, VxlanEntries(), entries))
    requests = [dump_request("RTM_GETNEIGH", family) for family in (socket.AF_BRIDGE, socket.AF_INET, socket.AF_INET6)]
    theirs = cpu_ms(lambda: [decode_dump(host, "RTM_NEWNEIGH", request, "NDA_DST", "NDA_LLADDR") for request in requests])
    figure("neighbours_ms", cpu_ms(lambda: host.entries(index)), "ms", pyroute2=theirs, writing_with_pyroute2=writing)


def measure_conntrack() -> None:
    nft = open_nft()
    assert nft is not None
    nft.run("table ip tracking { chain output { type filter hook output priority 0; ct state new accept; }; }")
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        for number in range(ENTRIES):
            with suppress(ConnectionRefusedError):
                client.sendto(b"", ("127.0.0.1", 1_000 + number))
    request = encode("IPCTNL_MSG_CT_GET", DUMP, {"nfgen_family": socket.AF_INET})
    names = ("CTA_TUPLE_ORIG.CTA_TUPLE_IP.CTA_IP_V4_DST", "CTA_TUPLE_ORIG.CTA_TUPLE_PROTO.CTA_PROTO_DST_PORT")
    with NetlinkSocket(NETLINK_NETFILTER) as netlink:
        theirs = cpu_ms(lambda: decode_dump(netlink, "IPCTNL_MSG_CT_NEW", request, *names))
    figure("conntrack_ms", cpu_ms(lambda: delete_flows(lambda _flow: False)), "ms", pyroute2=theirs)
    nft.close()


def measure_backends() -> None:
    backends = tuple(address(number) for number in range(ENTRIES))

    def by_hand() -> None:
        virtual = socket.inet_ntoa(os.urandom(4))  # a new address each time, because batches are cached
        encode_backend_update({virtual: backends[::-1]}, {virtual: backends})

    def with_pyroute2() -> None:
        pairs = ((struct.pack("=I", key), socket.inet_aton(backend)) for key, backend in enumerate(backends))
        elements = [
            nested(NFTA_SET_ELEM_KEY=nested(NFTA_DATA_VALUE=key), NFTA_SET_ELEM_DATA=nested(NFTA_DATA_VALUE=value))
            for key, value in pairs
        ]
        message = nft_set_elem_list_msg()
        message.update(nested(NFTA_SET_ELEM_LIST_ELEMENTS=elements))
        message.encode()

    figure("backends_ms", cpu_ms(by_hand), "ms", pyroute2=cpu_ms(with_pyroute2))


def main(arguments: Sequence[str]) -> int:
    argparse.ArgumentParser(prog="make bench NAME=netlink", description=__doc__).parse_args(arguments)
    os.unshare(os.CLONE_NEWNET)
    with VxlanNetlink() as host, ExitStack() as stack:
        measure_request(host)
        measure_idle(host, stack)
        measure_neighbours(host)
    measure_conntrack()
    measure_backends()
    return 0
