"""Benchmark of HTTP ingress: `make bench NAME=entry`. Needs root, nftables, HAProxy, Traefik (conda-forge) and wrk, and takes
under two minutes.

requests_per_s_over_traefik throughput of the ingress proxy, relative to Traefik in front of the same task
rules_cost_on_plain_route   CPU time per request on a route without rules, with 100 routes that have rules relative to none
upload_h2_over_h1           time of a 20 MB upload at a round trip of 50 ms over HTTP/2, relative to HTTP/1.1

On a cluster with two entry nodes:

requests_failed             failures among 20,000 requests through both nodes during start-first and stop-first updates;
                            half are POSTs, half use new connections, and the server exits immediately on SIGTERM
change_in_force_ms          median time from a backend update's arrival at an entry node until all requests follow it,
                            on the slower node
change_everywhere_ms        time from storing a change until all nodes have acknowledged it, networks included
proxy_mb                    memory (PSS) of one HAProxy that serves one host name
names_1000_apply_s          time from `stackd apply` of 1,000 more host names until both nodes serve HTTPS for the last

Hosts are network namespaces.
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmarks.peers import traefik
from benchmarks.support.figures import figure
from stackd.agent.executor.network.proxy_namespace import PROXIES_DIR
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from tests.support.clients import host_name_clients
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of

SERVER = """
import asyncio, os, signal, sys
async def serve(reader, writer):
    try:
        while head := await reader.readuntil(b"\\r\\n\\r\\n"):
            if b"POST" in head[:4]:
                await reader.readexactly(2)
            await asyncio.sleep(float(sys.argv[1]))
            writer.write(b"HTTP/1.1 200 OK\\r\\nContent-Length: 5\\r\\n\\r\\nhello")
    except (asyncio.IncompleteReadError, OSError):
        pass
    writer.close()
async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, lambda: os._exit(0))
    await (await asyncio.start_server(serve, "", 8000, backlog=1024)).serve_forever()
asyncio.run(main())
"""

WAIT_FOR_HTTPS = """
import socket, ssl, sys, time
context = ssl._create_unverified_context()
for address in sys.argv[2:]:
    while True:
        try:
            context.wrap_socket(socket.create_connection((address, 443), 5), server_hostname=sys.argv[1]).close()
            break
        except OSError:
            time.sleep(0.02)
"""

NAMES = 1_000
METRICS = "127.0.0.1:9323"
DEADLINE_SECONDS = 60


def stack(release: int, order: str = "start-first", seconds: float = 0.005, names: int = 0) -> str:
    more = "".join(f", h{number}.test:8000" for number in range(names))
    return f"""
name: shop
x-stackd: {{executor: process}}
services:
  web:
    image: host
    command: [python3, -c, {json.dumps(SERVER)}, "{seconds}"]
    environment: {{RELEASE: "{release}"}}
    x-stackd: {{route: [{{host: plain.test, port: 8000, tls: off}}{more}]}}
    deploy:
      replicas: 2
      restart_policy: {{delay: 0s}}
      update_config: {{monitor: 100ms, order: {order}}}
"""


def apply(node: ClusterNode, text: str) -> None:
    file = node.home / "shop.yaml"
    file.write_text(text)
    done = node.cli("apply", "-f", file)
    if done.code:
        raise RuntimeError(f"{done.err}{node.report()}")


def start_load(cluster: Cluster, address: str, requests: int, connections: int, connection_mode: str) -> subprocess.Popen[str]:
    """Start an HTTP load generator on the third host, which is not an entry node."""
    arguments = (address, "plain.test", str(requests), str(connections), connection_mode)
    command = [*cluster[2].host_of.enter, sys.executable, host_name_clients.__file__, *arguments]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def load_result(load: subprocess.Popen[str]) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(load.communicate("\n", timeout=DEADLINE_SECONDS)[0])
    return found


def measure_updates(cluster: Cluster, requests: int) -> int:
    """Send requests during rolling updates, and return the number that failed."""
    failed = 0
    for order in ("start-first", "stop-first"):
        addresses = ((f"{cluster[0].host_of.address}:80", "new"), (f"{cluster[1].host_of.address}:80", "kept"))
        loads = [start_load(cluster, address, 0, 8, connection_mode) for address, connection_mode in addresses]
        began, release = time.monotonic(), 0
        while time.monotonic() - began < requests / 1_000:
            release += 1
            apply(cluster[0], stack(release, order))
        results = [load_result(load) for load in loads]
        figures = {"answered": sum(one["answered"] for one in results), "updates": release}
        failures = sum(one["failed"] for one in results)
        figure(
            f"requests_failed_{order.replace('-', '_')}",
            failures,
            "requests",
            faults=json.dumps([one["faults"] for one in results]),
            **figures,
        )
        failed += failures
    return failed


def proxy_mb(node: ClusterNode) -> float:
    folder = next(path.parent for path in PROXIES_DIR.glob("*/owner") if path.read_text().startswith(str(node.data.resolve())))
    smaps = Path("/proc", HaproxyRuntime(folder).info()["Pid"], "smaps_rollup").read_text()
    return int(re.search(r"^Pss: +(\d+)", smaps, re.MULTILINE)[1]) / 1024  # type: ignore[index]


def median_ms(node: ClusterNode, what: str) -> float:
    metrics = node.host_of.run("curl", "-s", f"http://{METRICS}/metrics")
    return float(re.search(rf'{what}_seconds{{quantile="0.5"}} (\S+)', metrics)[1]) * 1_000  # type: ignore[index]


def measure_many_host_names(cluster: Cluster) -> None:
    began = time.perf_counter()
    apply(cluster[0], stack(0, "stop-first", seconds=0, names=NAMES))
    applied = time.perf_counter() - began
    addresses = [node.host_of.address for node in cluster.nodes[:2]]
    command = [*cluster[2].host_of.enter, sys.executable, "-c", WAIT_FOR_HTTPS, f"h{NAMES - 1}.test", *addresses]
    subprocess.run(command, check=True, timeout=DEADLINE_SECONDS)
    figure("names_1000_apply_s", time.perf_counter() - began, "s", applied=applied)


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="make bench NAME=entry", description=__doc__)
    parser.add_argument(
        "--requests",
        type=int,
        default=10_000,
        help="approximate number of requests for each update order (default: %(default)s)",
    )
    parser.add_argument("--rounds", type=int, default=5, help="runs for each ratio (default: %(default)s)")
    parser.add_argument("--seconds", type=int, default=2, help="duration of each run (default: %(default)s)")
    parser.add_argument("--ratios-only", action="store_true", help="skip the figures that need a cluster")
    options = parser.parse_args(arguments)
    if missing := traefik.missing_programs():
        parser.error(f"not on the PATH: {', '.join(missing)}")
    traefik.compare(options.rounds, options.seconds)
    if options.ratios_only:
        return 0
    with tempfile.TemporaryDirectory(prefix="stackd-entry-") as home, cluster_of(3, home=Path(home), started=False) as cluster:
        for node in cluster.nodes[:2]:
            node.options = ("--metrics-addr", METRICS)
        cluster.start()
        cluster.form(1)
        for node in cluster.nodes[:2]:
            cluster[0].cli("node", "update", "--entry", "on", node.name)
        apply(cluster[0], stack(0))
        cluster.eventually(
            lambda: not load_result(start_load(cluster, f"{cluster[1].host_of.address}:80", 1, 1, "new"))["failed"], "served"
        )
        figure("proxy_mb", proxy_mb(cluster[0]), "MB")
        failed = measure_updates(cluster, options.requests)
        figure("change_in_force_ms", max(median_ms(node, "names_apply") for node in cluster.nodes[:2]), "ms")
        figure("change_everywhere_ms", median_ms(cluster[0], "networks_settle"), "ms")
        measure_many_host_names(cluster)
    return int(bool(failed))
