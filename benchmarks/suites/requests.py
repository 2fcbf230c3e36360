"""Benchmark of kept requests: `make bench NAME=requests`. Needs root, HAProxy and wrk, and takes under a minute.

requests_per_s_keeping_over_off  throughput of the ingress proxy with kept requests, relative to `--no-keep-requests`
errors_per_s_keeping_over_off    the same while every request fails
flood_kept_kb                    size of the files after the last flood

The runs alternate. `spread` is the larger distance between the fastest and the slowest run of one kind, relative to the median.
"""

from __future__ import annotations

import argparse
import re
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from benchmarks.peers.traefik import PLAIN, TASK_CONFIG, TASK_PORT, Load, cpu_seconds, median, running
from benchmarks.support.figures import figure, ratio
from stackd.ingress.haproxy_process import find_haproxy
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from tests.support.servers.ingress_proxy import ProxyUnderTest, a_route, ingress_proxy

FAILING = a_route("failing.test", service="failing", servers=(), secure=False)


def load(proxy: ProxyUnderTest, host: str, seconds: int) -> Load:
    pid = int(HaproxyRuntime(proxy.folder).info()["Pid"])
    before = cpu_seconds(pid)
    command = [*proxy.enter, "wrk", "-t1", "-c32", f"-d{seconds}", "-H", f"Host: {host}", "http://127.0.0.1/"]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    found = re.search(r"(\d+) requests in.*Requests/sec: +([\d.]+)", output, re.DOTALL)
    if found is None or ("Non-2xx" in output) != (host == FAILING.host):
        raise RuntimeError(output)
    return Load(float(found[2]), (cpu_seconds(pid) - before) * 1e6 / int(found[1]))


def compare(proxy: ProxyUnderTest, name: str, host: str, options: argparse.Namespace) -> None:
    loads: dict[bool, list[Load]] = {True: [], False: []}
    for keeps in [False, True] * options.rounds:
        proxy.serve(PLAIN, FAILING, keep_requests=keeps)
        loads[keeps].append(load(proxy, host, options.seconds))
    spread = max((max(runs).per_second - min(runs).per_second) / median(runs).per_second for runs in loads.values())
    keeping, off = median(loads[True]), median(loads[False])
    cpu = {"keeping_cpu_us": keeping.cpu_microseconds, "off_cpu_us": off.cpu_microseconds}
    ratio(f"{name}_per_s_keeping_over_off", keeping.per_second, off.per_second, spread=spread, **cpu)


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="make bench NAME=requests", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="runs of each kind (default: %(default)s)")
    parser.add_argument("--seconds", type=int, default=2, help="duration of each run (default: %(default)s)")
    options = parser.parse_args(arguments)
    if shutil.which("wrk") is None:
        parser.error("not on the PATH: wrk")
    with tempfile.TemporaryDirectory(prefix="stackd-requests-") as folder, ingress_proxy(Path(folder)) as proxy:
        task = proxy.folder / "task.cfg"
        task.write_text(TASK_CONFIG)
        with running(proxy, TASK_PORT, find_haproxy() or "haproxy", "-db", "-f", str(task)):
            compare(proxy, "requests", PLAIN.host, options)
        compare(proxy, "errors", FAILING.host, options)
        figure("flood_kept_kb", sum(path.stat().st_size for path in proxy.folder.glob("requests/*/*")) / 1024, "KB")
    return 0
