"""Checks shared ports from a remote client. A test runs this script in a network namespace that represents the host.

    remote_clients.py STATE_DIR

Two containers of a service share a port on a dockerd with iptables rules and a default address. The script exits with 0 if a
client in another namespace reaches both containers, keeps its source address, and is subject to the host's firewall.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
from pathlib import Path

from stackd.agent.executor.docker import DockerExecutor
from stackd.net.ports.relay_client import RelayManager
from stackd.spec.stack import Port
from tests.integration.process.other_machine import other_machine, run
from tests.support.builders.docker import IMAGE, a_context, shell
from tests.support.hosts.dockerd import private_dockerd
from tests.support.images.rootfs import busybox_archive

SERVE = """
mkdir -p /www/cgi-bin
printf '#!/bin/sh\\necho; echo NAME $REMOTE_ADDR' > /www/cgi-bin/who
chmod +x /www/cgi-bin/who
exec httpd -f -p 80 -h /www
"""
ASK = """
import sys, time, urllib.request
def ask():
    for _ in range(5):
        try:
            answer = urllib.request.urlopen(sys.argv[1], timeout=2).read().decode()
            return answer.replace("::ffff:", "").translate({91: None, 93: None}).strip()
        except OSError:
            time.sleep(0.05)
    return "no answer"
for _ in range(int(sys.argv[2])):
    print(ask())
"""


async def scenario(executor: DockerExecutor, inside: tuple[str, ...]) -> None:
    def asked(*where: str, host: str = "10.99.0.1", tries: int = 20) -> set[str]:
        return set(run(*where, sys.executable, "-c", ASK, f"http://{host}:8080/cgi-bin/who", str(tries)).splitlines())

    tasks = []
    for name in "ab":
        context = a_context(shell(SERVE.replace("NAME", name)), task={"ports": (Port(target=80, published=8080),)})
        tasks.append(executor.controller(context))
        await tasks[-1].prepare()
        await tasks[-1].start()
    assert asked(*inside) == {"a 10.99.0.2", "b 10.99.0.2"}, asked(*inside)
    assert {answer.split()[0] for answer in asked()} == {"a", "b"}
    assert asked(host="127.0.0.1", tries=1) == {"no answer"}  # dockerd's default address excludes loopback

    run("iptables", "-I", "DOCKER-USER", "-s", "10.99.0.2", "-j", "DROP")
    (answer,) = asked(*inside, tries=1)
    assert answer == "no answer", answer
    run("iptables", "-D", "DOCKER-USER", "-s", "10.99.0.2", "-j", "DROP")

    await tasks[0].stop()
    assert asked(*inside) == {"b 10.99.0.2"}
    for task in tasks:
        await task.remove()
    assert "stackd" not in run("nft", "list", "tables")


async def main(state_dir: Path, url: str, inside: tuple[str, ...]) -> None:
    executor = DockerExecutor(url, state_dir)
    await executor.start()
    try:
        async with asyncio.timeout(100):
            await scenario(executor, inside)
    finally:
        await executor.close()
        RelayManager(state_dir / "relays").reopen()  # stops the unused relays


if __name__ == "__main__":
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with other_machine() as inside, private_dockerd(firewall=True, default_ip="10.99.0.1") as engine:
        engine.import_image(IMAGE, busybox_archive())
        asyncio.run(main(Path(sys.argv[1]), engine.url, inside))
