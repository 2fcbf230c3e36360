"""Test script that runs in a network namespace acting as the host, with a second namespace acting as a LAN peer.

    other_machine.py in STATE_DIR     check that a published port is reachable although the FORWARD policy is DROP
    other_machine.py out STATE_DIR    check that a task reaches the peer, which has no route to the task network

A final argument `bare` simulates a host without nftables. Exits with 0 on success.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from stackd.net.ports import backend
from stackd.spec.stack import Port
from tests.support.hosts.process_host import ProcessHarness, a_task, drive

FETCH = """
import sys, time, urllib.request
deadline = time.monotonic() + 30
while True:
    try:
        sys.exit(urllib.request.urlopen("http://10.99.0.1:8080/", timeout=5).status != 200)
    except OSError as error:
        if time.monotonic() > deadline:
            sys.exit(str(error))
        time.sleep(0.05)
"""

GREET = """
import socket
with socket.create_server(("10.99.0.2", 7)) as listener:
    print("up", flush=True)
    client, address = listener.accept()
    client.sendall(address[0].encode())
"""

ASK = "import socket; print(socket.create_connection(('10.99.0.2', 7), 10).recv(99).decode())"


def run(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


@contextmanager
def other_machine() -> Iterator[tuple[str, ...]]:
    """Create the peer's network namespace and yield the command prefix for running programs in it."""
    with subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec sleep 120"], stdout=subprocess.PIPE) as client:
        try:
            assert client.stdout is not None
            assert client.stdout.readline(), "it has a network of its own"
            run("ip", "link", "set", "lo", "up")
            run("ip", "link", "add", "lan", "type", "veth", "peer", "name", "eth0", "netns", str(client.pid))
            run("ip", "addr", "add", "10.99.0.1/24", "dev", "lan")
            run("ip", "link", "set", "lan", "up")
            inside = ("nsenter", f"--net=/proc/{client.pid}/ns/net")
            run(*inside, "ip", "addr", "add", "10.99.0.2/24", "dev", "eth0")
            run(*inside, "ip", "link", "set", "eth0", "up")
            yield inside
        finally:
            client.kill()


def check_inbound(state_dir: Path, inside: tuple[str, ...]) -> None:
    run("iptables", "-P", "FORWARD", "DROP")
    run("iptables", "-N", "DOCKER-USER")
    run("iptables", "-A", "FORWARD", "-j", "DOCKER-USER")

    async def script(bench: ProcessHarness) -> None:
        await bench.running(a_task("python3", "-m", "http.server", "80", ports=(Port(target=80, published=8080),)))
        run(*inside, sys.executable, "-c", FETCH)

    drive(state_dir, script)
    rules = run("iptables", "-S")
    assert "stackd" not in rules, rules


def check_outbound(state_dir: Path, inside: tuple[str, ...]) -> None:
    with subprocess.Popen([*inside, sys.executable, "-c", GREET], stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        server.stdout.readline()

        async def script(bench: ProcessHarness) -> None:
            _, output = await bench.ended(a_task("python3", "-c", ASK))
            assert output == "10.99.0.1", output

        try:
            drive(state_dir, script)
        finally:
            server.kill()
    rules = run("nft", "list", "tables")
    assert "stackd" not in rules, rules


if __name__ == "__main__":
    way, directory, *bare = sys.argv[1:]
    if bare:
        backend.open_nft = lambda: None
    with other_machine() as inside:
        (check_inbound if way == "in" else check_outbound)(Path(directory), inside)
