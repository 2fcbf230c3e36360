"""Compares the ingress proxy with Traefik, and with itself: throughput, uploads over a slow link, and the cost of rules.

Both proxies run in one network namespace, in front of the same task: an HAProxy that answers at once. `wrk` is the client.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from benchmarks.support.figures import figure, ratio
from stackd.ingress.haproxy_process import find_haproxy
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from stackd.spec.routing.rules import rules_of
from stackd.spec.stack import Route
from tests.support.servers.ingress_proxy import TASK, ProxyUnderTest, a_route, ingress_proxy

TASK_PORT, TRAEFIK_PORT = 9100, 8080
UPLOAD_BYTES = 20_000_000

TASK_CONFIG = f"""
global
  nbthread 1
defaults
  mode http
  timeout client 1m
frontend task
  bind {TASK.address}:{TASK_PORT}
  http-request return status 200 content-type text/plain string hello
"""

TRAEFIK_CONFIG = {
    "http": {
        "routers": {"web": {"rule": "Host(`plain.test`)", "service": "web"}},
        "services": {"web": {"loadBalancer": {"servers": [{"url": f"http://{TASK.address}:{TASK_PORT}"}]}}},
    }
}

RULES = rules_of(Route(host="any.test", port=1, allow=("127.0.0.0/8",), hsts=True, security_headers=True))
PLAIN = a_route("plain.test", port=TASK_PORT, secure=False)
GUARDED = [a_route(f"r{number}.test", RULES, port=TASK_PORT, secure=False) for number in range(100)]


class Load(NamedTuple):
    """The result of one run of wrk: the throughput, and the proxy's CPU time for each request."""

    per_second: float
    cpu_microseconds: float


def missing_programs() -> list[str]:
    return [name for name in ("traefik", "wrk", "curl") if shutil.which(name) is None]


@contextmanager
def running(proxy: ProxyUnderTest, port: int, *command: str) -> Iterator[int]:
    """Run a server in the proxy's namespace, and yield its process ID once it answers on `port`."""
    with subprocess.Popen([*proxy.enter, *command], stdout=subprocess.DEVNULL) as server:
        try:
            deadline = time.monotonic() + 60
            probe = [*proxy.enter, "curl", "-sf", "--noproxy", "*", "-H", "Host: plain.test", f"http://{TASK.address}:{port}/"]
            while subprocess.run(probe, stdout=subprocess.DEVNULL, check=False).returncode:
                if time.monotonic() > deadline or server.poll() is not None:
                    raise RuntimeError(f"{command[0]} did not start")
                time.sleep(0.1)
            yield server.pid
        finally:
            server.kill()


def cpu_seconds(pid: int) -> float:
    fields = Path("/proc", str(pid), "stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def load(proxy: ProxyUnderTest, pid: int, port: int, seconds: int, host: str = "plain.test") -> Load:
    before = cpu_seconds(pid)
    command = [*proxy.enter, "wrk", "-t1", "-c32", f"-d{seconds}", "-H", f"Host: {host}", f"http://127.0.0.1:{port}/"]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    found = re.search(r"(\d+) requests in.*Requests/sec: +([\d.]+)", output, re.DOTALL)
    if found is None or "Non-2xx" in output:
        raise RuntimeError(output)
    return Load(float(found[2]), (cpu_seconds(pid) - before) * 1e6 / int(found[1]))


def median(loads: list[Load]) -> Load:
    return Load(*map(statistics.median, zip(*loads, strict=True)))


def measure_throughput(proxy: ProxyUnderTest, rounds: int, seconds: int) -> None:
    task, dynamic = proxy.folder / "task.cfg", proxy.folder / "traefik.yml"
    task.write_text(TASK_CONFIG)
    dynamic.write_text(json.dumps(TRAEFIK_CONFIG))
    options = (f"--entrypoints.web.address=:{TRAEFIK_PORT}", f"--providers.file.filename={dynamic}")
    offline = ("--global.checknewversion=false", "--global.sendanonymoususage=false")
    loads: dict[str, list[Load]] = {"traefik": [], "alone": [], "beside_rules": [], "with_rules": []}
    with (
        running(proxy, TASK_PORT, find_haproxy() or "haproxy", "-db", "-f", str(task)),
        running(proxy, TRAEFIK_PORT, "traefik", *options, *offline) as traefik,
    ):
        for number in range(rounds):
            loads["traefik"].append(load(proxy, traefik, TRAEFIK_PORT, seconds))
            for name in ("alone", "beside_rules")[:: 1 if number % 2 else -1]:
                proxy.serve(PLAIN, *GUARDED if name == "beside_rules" else ())
                pid = int(HaproxyRuntime(proxy.folder).info()["Pid"])
                loads[name].append(load(proxy, pid, 80, seconds))
        proxy.serve(PLAIN, *GUARDED)
        loads["with_rules"].append(load(proxy, pid, 80, seconds, GUARDED[0].host))
    theirs, alone, beside_rules, with_rules = map(median, loads.values())
    cpu = {"our_cpu_us": alone.cpu_microseconds, "their_cpu_us": theirs.cpu_microseconds}
    ratio("requests_per_s_over_traefik", alone.per_second, theirs.per_second, **cpu)
    ratio("rules_cost_on_plain_route", beside_rules.cpu_microseconds, alone.cpu_microseconds)
    figure("cpu_per_request_with_rules", with_rules.cpu_microseconds, "us", per_second=with_rules.per_second)


def measure_uploads(proxy: ProxyUnderTest, rounds: int) -> None:
    proxy.serve(a_route("upload.test"))
    proxy.add_slow_link()
    file = proxy.folder / "upload"
    file.write_bytes(bytes(UPLOAD_BYTES))
    times: dict[str, list[float]] = {"--http2": [], "--http1.1": []}
    for protocol in [*times] * rounds:
        began = time.perf_counter()
        if proxy.get("upload.test/", protocol, "-T", str(file), "-H", "Expect:").status != 200:
            raise RuntimeError(f"the upload with {protocol} failed")
        times[protocol].append(time.perf_counter() - began)
    ratio("upload_h2_over_h1", *map(statistics.median, times.values()))


def compare(rounds: int, seconds: int) -> None:
    """Print the three ratios, from the medians of `rounds` runs of `seconds` each."""
    with tempfile.TemporaryDirectory(prefix="stackd-proxy-") as folder, ingress_proxy(Path(folder)) as proxy:
        measure_throughput(proxy, rounds, seconds)
        measure_uploads(proxy, rounds)
