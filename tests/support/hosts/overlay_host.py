"""A host with one task on a network, without a daemon: `wired_host.py DIRECTORY NUMBER`.

Says the task's process, and what managers have to know of its keys. Each line that it reads are all hosts, as JSON: address,
key, next key, and how often they were asked for new ones; without keys the network isn't encrypted. It says its words again
once the kernel is as wanted, and ends with its input.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.engine.state.values import Attachment
from stackd.net.desired_state import Member, NetworkIntent, NetworkService, NodeNetworks, Peer
from stackd.net.overlay import reconciler as wiring
from stackd.net.overlay.plan import plugs_of
from stackd.net.overlay.reconciler import Wiring
from stackd.net.overlay.wireguard import inner_address

FRONT = NetworkId("front")


def told(number: int, hosts: list[tuple[str, str, str]], key_round: int) -> NodeNetworks:
    """Task N is on the Nth host."""
    members = tuple(
        Member(
            task_id=TaskId(f"t{at}"),
            node_id=NodeId(f"n{at}"),
            slot=at,
            v4=f"10.9.0.{at}",
            host="" if at == number else inner_address(host) if key else host,
        )
        for at, (host, key, _) in enumerate(hosts, 1)
    )
    keys = [key for _, key, _ in hosts]
    web = NetworkService(id=ServiceId("web"), name="shop_web", stack="shop", members=members)
    network = NetworkIntent(id=FRONT, name="front", services=(web,), vni=4096, encrypted=any(keys))
    peers = tuple(Peer(host=host, key=key, next=coming) for host, key, coming in hosts if key)
    return NodeNetworks(generation=1, complete=True, networks=(network,), peers=peers, key_round=key_round)


def main(directory: Path, number: int) -> None:
    directory.mkdir()
    command = ("unshare", "--net", "sh", "-c", "ip link set lo up; echo; exec setpriv --pdeathsig KILL sleep 600")
    with subprocess.Popen(command, stdout=subprocess.PIPE) as task:
        try:
            assert task.stdout is not None
            task.stdout.readline()
            wire(directory, number, task.pid)
        finally:
            task.kill()


def wire(directory: Path, number: int, task: int) -> None:
    """Until our input ends. `task` is a process in the task's network namespace."""
    networks = Wiring(directory)
    networks.open([])
    print(task, *networks.key_words, flush=True)
    plugs = plugs_of(f"sdt{number}", [Attachment(network=FRONT, v4=f"10.9.0.{number}/24")])
    member = wiring.Member(TaskId(f"t{number}"), f"sdt{number}", plugs, "", lambda: True)
    for line in sys.stdin:
        hosts, key_round = json.loads(line)
        networks.heed(told(number, hosts, key_round))
        if not networks.sights():
            networks.attach(member, f"/proc/{task}/ns/net")
        networks.settled().result()
        print("ready", *networks.key_words, flush=True)
    networks.detach(member.id)
    networks.close()


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
