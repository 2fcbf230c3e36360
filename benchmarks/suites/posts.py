"""The proxy's CPU time for a request, over that of an earlier commit: `make bench NAME=posts`. Needs root, HAProxy and wrk.

The default is stackd 1.2, which let a client repeat a POST that its task had not answered. Each proxy has its own network
namespace, a task that answers at once, and 16 clients that keep their connections, except for `single_post`. They take turns.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from benchmarks.peers.traefik import TASK_CONFIG, TASK_PORT, cpu_seconds
from benchmarks.suites.against import PROJECT
from benchmarks.support import proxy_server
from benchmarks.support.figures import ratio
from stackd.ingress.haproxy_process import find_haproxy
from tests.support.hosts.dockerd import wait_until

POST_SCRIPT = 'wrk.method = "POST"\nwrk.body = string.rep("x", 200)\n'
PLAIN = ("-H", "Host: plain.test", "http://127.0.0.1/")
SECURE = ("https://localhost/",)


class Proxy(NamedTuple):
    """A running HAProxy, and the command prefix that runs a program in its namespace."""

    pid: int
    enter: tuple[str, ...]

    def measure(self, arguments: Sequence[str], seconds: int) -> float:
        """Run wrk, and return the proxy's CPU time for each request in microseconds."""
        before = cpu_seconds(self.pid)
        output = subprocess.check_output([*self.enter, "wrk", "-t1", "-c16", f"-d{seconds}", *arguments], text=True)
        found = re.search(r"([1-9]\d*) requests in", output)
        if found is None or "Non-2xx" in output:
            raise RuntimeError(output)
        return (cpu_seconds(self.pid) - before) * 1e6 / int(found[1])

    def answers(self) -> bool:
        return not subprocess.call([*self.enter, "curl", "-sf", "--noproxy", "*", *PLAIN], stdout=subprocess.DEVNULL)


@contextmanager
def running_proxy(tree: Path, folder: Path) -> Iterator[Proxy]:
    """Run the proxy of the code in `tree`, with its task."""
    folder.mkdir()
    (folder / "task.cfg").write_text(TASK_CONFIG)
    command = [sys.executable, proxy_server.__file__, str(folder), str(TASK_PORT)]
    environment = os.environ | {"PYTHONPATH": str(tree)}
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdout is not None
        proxy = Proxy(int(server.stdout.readline()), ("nsenter", f"--net={folder}/namespace"))
        with subprocess.Popen([*proxy.enter, find_haproxy() or "haproxy", "-db", "-f", folder / "task.cfg"]) as task:
            try:
                wait_until(proxy.answers, 60, "the task does not answer through the proxy")
                yield proxy
            finally:
                task.kill()


def main(arguments: Sequence[str] = ()) -> int:
    """Print one JSON line for each kind of request. `ours` and `base` are microseconds."""
    parser = argparse.ArgumentParser(prog="posts", description=__doc__)
    parser.add_argument("--commit", default="af0cc852", help="the baseline (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="runs on each side (default: %(default)s)")
    parser.add_argument("--seconds", type=int, default=1, help="duration of each run (default: %(default)s)")
    options = parser.parse_args(arguments)
    if shutil.which("wrk") is None:
        parser.error("not on the PATH: wrk")
    with ExitStack() as exits:
        home = Path(exits.enter_context(tempfile.TemporaryDirectory(prefix="stackd-posts-")))
        archive = subprocess.check_output(["git", "-C", PROJECT, "archive", options.commit, "stackd", "tests"])
        subprocess.run(["tar", "--extract", "--directory", home], input=archive, check=True)
        (home / "post.lua").write_text(POST_SCRIPT)
        post = ("-s", str(home / "post.lua"))
        ours = exits.enter_context(running_proxy(PROJECT, home / "ours"))
        base = exits.enter_context(running_proxy(home, home / "base"))
        single_post = (*post, "-H", "Connection: close", *PLAIN)
        loads = {"post": post + PLAIN, "https_post": post + SECURE, "single_post": single_post, "get": PLAIN}
        for name, load in loads.items():
            pairs = [(ours.measure(load, options.seconds), base.measure(load, options.seconds)) for _ in range(options.rounds)]
            ratio(f"{name}_cpu_over_base", *map(statistics.median, zip(*pairs, strict=True)))
    return 0
