"""From a push to what is stored, and back: one manager that follows a repository with 500 stacks on the same disk.

The stacks have services without tasks, so that only following is measured. A push is told by a webhook, as GitHub signs it.
"""

from __future__ import annotations

import argparse
import hashlib
import hmac
import http.client
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from benchmarks.support.figures import figure
from stackd.api.control.revisions import GO_BACK, GoBackRequest
from stackd.api.control.service import HISTORY, STATUS, SYNC, HistoryRequest, SyncRequest
from stackd.api.control.sources import PUT_SOURCE, SUSPEND_SOURCE, PutSourceRequest, SuspendSourceRequest
from stackd.api.node import INIT_CLUSTER, InitRequest
from stackd.api.rpc.method import Empty
from stackd.api.transport.client import Client
from stackd.api.views import SourceView
from stackd.base.time import SECOND
from stackd.gitops.credentials import Credentials
from tests.support.builders.sources import Repository
from tests.support.hosts.dockerd import wait_until
from tests.support.hosts.node import free_port

STACKD = (sys.executable, "-m", "stackd.cli")
STACKS = 500
PUSHES = 9
POLLS = 20
SECRET = "a secret of the benchmark alone"


class Manager:
    """A running manager, and the repository that it follows."""

    def __init__(self, place: Path) -> None:
        self.repository = Repository(place / "ops")
        self.repository.commit({f"stack{number}.yaml": _stack(0) for number in range(STACKS)})
        self.hooks, base = free_port(), free_port()
        self.data_dir = place / "data"
        arguments = ("daemon", "--data-dir", self.data_dir, "--executor", "process", "--hooks-addr", f"127.0.0.1:{self.hooks}")
        self.process = subprocess.Popen([*STACKD, *arguments], stderr=subprocess.DEVNULL, start_new_session=True)
        wait_until((self.data_dir / "stackd.sock").exists, 30, "stackd did not start")
        self.client = Client(f"unix://{self.data_dir}/stackd.sock", timeout_seconds=180)
        address = f"127.0.0.1:{base}"
        self.client.call(INIT_CLUSTER, InitRequest(listen=address, advertise=address))
        url, credentials = str(self.repository.path), Credentials(hook=SECRET)
        self.client.call(
            PUT_SOURCE, PutSourceRequest(name="main", new=True, git=url, interval_ns=3600 * SECOND, credentials=credentials)
        )
        self.client.call(SYNC, SyncRequest(source="main"))
        wait_until(lambda: self.source().standing == "converged", 60, "the stacks did not converge")

    def close(self) -> None:
        self.client.close()
        self.process.terminate()
        self.process.wait(60)

    def push(self, number: int) -> str:
        """Change one stack of all; the commit."""
        return self.repository.commit({"stack7.yaml": _stack(number)})

    def tell(self) -> None:
        """What a forge does after a push; returns once the answer is there."""
        signature = hmac.new(SECRET.encode(), b"{}", hashlib.sha256).hexdigest()
        connection = http.client.HTTPConnection("127.0.0.1", self.hooks, timeout=60)
        connection.request("POST", "/hooks/main?wait", b"{}", {"X-Hub-Signature-256": f"sha256={signature}"})
        answer = connection.getresponse()
        assert answer.status == 200, answer.read()
        connection.close()

    def source(self) -> SourceView:
        (source,) = self.client.call(STATUS, Empty()).sources
        return source

    def processor_seconds(self) -> float:
        """What the daemon and all that it has started have used."""
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def _stack(number: int) -> str:
    return f'services:\n  web:\n    image: "none:{number}"\n    command: ["sleep", "1000"]\n    deploy: {{replicas: 0}}\n'


@contextmanager
def manager() -> Iterator[Manager]:
    with tempfile.TemporaryDirectory(prefix="stackd-bench-") as place:
        running = Manager(Path(place))
        try:
            yield running
        finally:
            running.close()


def _milliseconds(doing: Callable[[], object]) -> float:
    began = time.perf_counter()
    doing()
    return 1000 * (time.perf_counter() - began)


def measure_pushes(node: Manager) -> None:
    """By webhook, with a warm mirror: all of it, from the message to the answer that it is stored."""
    times = []
    for number in range(1, PUSHES + 1):
        commit = node.push(number)
        times.append(_milliseconds(node.tell))
        assert node.source().label == commit
    figure("push_to_stored_ms", statistics.median(times), "ms", worst=max(times), stacks=STACKS)


def measure_one_of_many(node: Manager) -> None:
    """From the fetch until it is stored: a look that finds a commit, less one that finds nothing new."""
    times = []
    for number in range(100, 100 + PUSHES):
        sync = lambda: node.client.call(SYNC, SyncRequest(source="main", only_news=True))  # noqa: E731
        nothing = _milliseconds(sync)
        node.push(number)
        times.append(_milliseconds(sync) - nothing)
    newest = node.client.call(HISTORY, HistoryRequest()).items[0]
    assert {change.service for change in newest.changes} == {"stack7_web"}, "only that stack is touched"
    figure("one_of_500_stacks_changed_ms", statistics.median(times), "ms", worst=max(times), stacks=STACKS)


def measure_rollbacks(node: Manager) -> None:
    """Between the last two commits, there and back again."""
    newest, before = node.repository.git("rev-parse", "HEAD", "HEAD~1").split()
    times = [
        _milliseconds(lambda commit=commit: node.client.call(GO_BACK, GoBackRequest(revision=commit)))  # type: ignore[misc]
        for commit in (before, newest) * (PUSHES // 2)
    ]
    figure("rollback_to_stored_ms", statistics.median(times), "ms", worst=max(times), stacks=STACKS)


def measure_polls(node: Manager) -> None:
    """A look each second, less what the daemon uses without any."""
    node.client.call(PUT_SOURCE, PutSourceRequest(name="main", interval_ns=SECOND))
    node.client.call(SYNC, SyncRequest(source="main"))
    followed = _used(node)
    node.client.call(SUSPEND_SOURCE, SuspendSourceRequest(name="main"))
    idle = _used(node)
    figure("poll_without_news_ms", 1000 * (followed - idle) / POLLS, "ms", idle=1000 * idle / POLLS)


def _used(node: Manager) -> float:
    """Seconds of processor time in `POLLS` seconds, once the last change has settled."""
    time.sleep(2)
    began = node.processor_seconds()
    time.sleep(POLLS)
    return node.processor_seconds() - began


def main(arguments: Sequence[str] = ()) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.parse_args(arguments)
    with manager() as node:
        measure_pushes(node)
        measure_one_of_many(node)
        measure_rollbacks(node)
        measure_polls(node)
    return 0
