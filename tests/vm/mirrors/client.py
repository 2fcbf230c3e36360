"""A client outside the cluster, which writes to both guests all the time and records each commit that one of them confirms."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import threading
import time
from dataclasses import asdict, dataclass

COMMIT_INTERVAL_SECONDS = 0.5
RETRY_SECONDS = 1.0
SILENT_SECONDS = 20.0
"""Time without an answer after which another connection is opened. The silent one stays, since its answer may still come."""
MAX_CONNECTIONS = 3


@dataclass(frozen=True)
class Commit:
    """A confirmed write. `started_at` is when the server that confirmed it was started, by its node's clock."""

    number: int
    node: str
    started_at: float
    sent_at: float
    confirmed_at: float

    @property
    def server(self):
        return self.node, self.started_at


class Ledger:
    """The confirmed commits, in a file that is synced after each."""

    def __init__(self, path):
        path.touch()
        self.commits = [Commit(**json.loads(line)) for line in path.read_text().splitlines()]
        self._path = path
        self._lock = threading.Lock()

    def add(self, commit):
        with self._lock:
            self._write([commit], "a")
            self.commits.append(commit)

    def keep_only(self, commits):
        with self._lock:
            self._write(commits, "w")
            self.commits = list(commits)

    def sent_after(self, moment):
        return [commit for commit in self.commits if commit.sent_at > moment]

    def _write(self, commits, mode):
        with self._path.open(mode) as file:
            file.writelines(f"{json.dumps(asdict(commit))}\n" for commit in commits)
            file.flush()
            os.fsync(file.fileno())


def find_overlap(commits):
    """Return a commit that one node took and confirmed while a server on the other was between two commits of its own."""
    spans = {}
    for commit in commits:
        first_confirmed, last_sent = spans.get(commit.server, (commit.confirmed_at, commit.sent_at))
        spans[commit.server] = min(first_confirmed, commit.confirmed_at), max(last_sent, commit.sent_at)
    for (node, _), (first_confirmed, last_sent) in spans.items():
        for commit in commits:
            if commit.node != node and first_confirmed < commit.sent_at and commit.confirmed_at < last_sent:
                return commit
    return None


class _Connection:
    """Commits until it fails or is retired. It never gives up on a commit, as a program without time-outs wouldn't."""

    def __init__(self, server, workload, ledger):
        self.heard_at = time.time()
        self.is_retired = False
        self._socket = socket.socket()
        self.thread = threading.Thread(target=self._run, args=(server, workload, ledger), daemon=True)
        self.thread.start()

    def close(self):
        self.is_retired = True
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def _run(self, server, workload, ledger):
        with self._socket, contextlib.suppress(ConnectionError, TimeoutError):
            self._socket.settimeout(2)
            if self._socket.connect_ex((server.address, workload.port)):
                return
            self._socket.settimeout(None)
            session = workload.open_session(self._socket)
            while not self.is_retired:
                number = time.time_ns()
                started_at = session.commit(number)
                self.heard_at = time.time()
                ledger.add(Commit(number, server.name, started_at, number / 1e9, self.heard_at))
                time.sleep(COMMIT_INTERVAL_SECONDS)


class Client:
    def __init__(self, servers, workload, ledger):
        self._servers = servers
        self._workload = workload
        self._ledger = ledger
        self._stopping = threading.Event()
        self._threads = []

    def start(self):
        self._stopping.clear()
        self._threads = [threading.Thread(target=self._keep_writing, args=(server,)) for server in self._servers]
        for thread in self._threads:
            thread.start()

    def stop(self):
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def _keep_writing(self, server):
        connections = []
        while not self._stopping.wait(RETRY_SECONDS):
            connections = [connection for connection in connections if connection.thread.is_alive()]
            if any(not one.is_retired and time.time() - one.heard_at < SILENT_SECONDS for one in connections):
                continue
            if len(connections) == MAX_CONNECTIONS:
                connections.pop().close()  # the oldest is the one that has a commit under way
            for connection in connections:
                connection.is_retired = True
            connections.append(_Connection(server, self._workload, self._ledger))
        for connection in connections:
            connection.close()
            connection.thread.join()
