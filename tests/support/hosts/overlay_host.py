"""Runs one host with one task on an overlay network, without a daemon: `overlay_host.py DIRECTORY NUMBER`.

Prints the task's PID and the host's WireGuard feature flags. Each input line is JSON: the address, key and next key of every
host, the rotation number, and optionally the cluster's tunnel stage. The network itself is encrypted if there are keys and no
stage. Prints the flags again after applying each line, and exits when stdin closes.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.engine.state.values import Attachment
from stackd.engine.state.values.tunnel_stage import TUNNEL_ADDRESSES, TunnelStage
from stackd.net.desired_state import DesiredNetwork, NetworkMember, NetworkService, NodeNetworks, TunnelHost, WireGuardPeer
from stackd.net.overlay.member import OverlayMember
from stackd.net.overlay.plan import veths_of
from stackd.net.overlay.reconciler import OverlayReconciler
from stackd.net.overlay.wireguard_config import tunnel_address

FRONT = NetworkId("front")


def build_update(number: int, hosts: list[tuple[str, str, str]], key_round: int, stage: int = 0) -> NodeNetworks:
    """Build the network update for host `number`. Task N runs on host N."""
    is_encrypted = not stage and any(key for _, key, _ in hosts)
    members = tuple(
        NetworkMember(
            task_id=TaskId(f"t{at}"),
            node_id=NodeId(f"n{at}"),
            slot=at,
            v4=f"10.9.0.{at}",
            host="" if at == number else tunnel_address(host) if is_encrypted else host,
        )
        for at, (host, _, _) in enumerate(hosts, 1)
    )
    web = NetworkService(id=ServiceId("web"), name="shop_web", stack="shop", members=members)
    network = DesiredNetwork(id=FRONT, name="front", services=(web,), vni=4096, encrypted=is_encrypted)
    peers = []
    for at, (host, key, next_key) in enumerate(hosts, 1):
        tunnel = TunnelHost(host=host, address=str(TUNNEL_ADDRESSES[at]), endpoint=host) if stage else None
        if key:
            peers.append(WireGuardPeer(host=host, key=key, next=next_key, tunnel=tunnel))
    return NodeNetworks(
        generation=1,
        complete=True,
        networks=(network,),
        peers=tuple(peers),
        key_round=key_round,
        tunnel_stage=TunnelStage(stage),
    )


def main(directory: Path, number: int) -> None:
    directory.mkdir()
    command = ("unshare", "--net", "sh", "-c", "ip link set lo up; echo; exec setpriv --pdeathsig KILL sleep 600")
    with subprocess.Popen(command, stdout=subprocess.PIPE) as task:
        try:
            assert task.stdout is not None
            task.stdout.readline()
            run_overlay(directory, number, task.pid)
        finally:
            task.kill()


def run_overlay(directory: Path, number: int, task: int) -> None:
    """Apply updates from stdin until it closes. `task` is the PID of a process in the task's network namespace."""
    networks = OverlayReconciler(directory)
    networks.open([])
    print(task, *networks.key_features, flush=True)
    veths = veths_of(f"sdt{number}", [Attachment(network=FRONT, v4=f"10.9.0.{number}/24")])
    member = OverlayMember(TaskId(f"t{number}"), f"sdt{number}", veths, "", lambda: True)
    for line in sys.stdin:
        networks.submit(build_update(number, *json.loads(line)))
        if not networks.observations():
            networks.attach(member, f"/proc/{task}/ns/net")
        networks.barrier().result()
        print("ready", *networks.key_features, flush=True)
    networks.submit(NodeNetworks(generation=2, complete=True, peers=()))
    networks.barrier().result()
    networks.detach(member.id)
    networks.close()


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
