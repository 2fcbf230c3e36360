"""Defects of stock pysyncobj in sending and parsing messages, and proof that stackd's nodes lack them."""

from __future__ import annotations

import os
import pickle
import struct
import zlib
from pathlib import Path

import pytest
from pysyncobj.poller import createPoller
from pysyncobj.tcp_connection import TcpConnection

from tests.unit.raft.audit_cluster import MAX_IN_FLIGHT
from tests.unit.raft.audit_members import NewCluster, both


@both
def test_only_stock_pysyncobj_floods_a_follower_while_writing_a_snapshot(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = new_cluster(monkeypatch)
    cluster.elect("A")
    cluster.pass_time()
    cluster.isolate("C")
    for number in range(8):
        cluster.propose("A", b"%d" % number)
    cluster.pass_time()
    cluster.compact("A")
    cluster.begin_snapshot("A")
    cluster.rejoin("C")
    cluster.now += 1.0
    cluster.tick("A")
    assert (len(cluster.in_flight) >= MAX_IN_FLIGHT) == cluster.is_stock


class Trap:
    """An object that creates a directory when unpickled, to demonstrate code execution."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple[object, tuple[str]]:
        return os.mkdir, (str(self.path),)


def test_stock_pysyncobj_unpickles_data_from_unauthenticated_peers(tmp_path: Path) -> None:
    """stackd decodes only the types in `message.py`, and only from peers with a verified certificate."""
    connection = TcpConnection(createPoller("auto"))
    data = zlib.compress(pickle.dumps(Trap(tmp_path / "trap"), protocol=2))
    connection._TcpConnection__readBuffer = struct.pack("i", len(data)) + data
    connection._TcpConnection__processParseMessage()
    assert (tmp_path / "trap").exists()
