"""Tests of the order in which a node tries manager addresses."""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

import msgspec

from stackd.base.time import SECOND, Instant
from stackd.daemon.roles.manager_client import ManagerClient
from stackd.daemon.state.data_dir import DataDir
from stackd.daemon.state.identity import new_identity
from stackd.engine.state.values import Role
from stackd.security.authority import CertificateAuthority
from stackd.security.identity import NodeIdentity, NodeKey

NOW = Instant(1_800_000_000 * SECOND)


def a_data_dir(tmp_path):
    data_dir, authority, key = DataDir(tmp_path), CertificateAuthority.create(NOW), NodeKey.create()
    identity = new_identity(random.Random(1), "process")
    named = NodeIdentity(identity.node_id, Role.WORKER, identity.cluster_id)
    data_dir.save_membership(identity, authority.issue(key.request(), named, NOW), key, authority.root.pem, NOW)
    return data_dir


def test_node_tries_manager_addresses_from_its_command_line_as_well_as_those_from_the_cluster(tmp_path: Path) -> None:
    data_dir = a_data_dir(tmp_path)
    client = ManagerClient(data_dir, data_dir.credentials, ("10.0.0.101:2377", "10.0.0.102:2377"))
    data_dir.save_managers(("10.0.0.101:2377", "10.0.0.2:2377"))  # the second manager's new address isn't published yet
    client.redirect("10.0.0.2:2377")
    assert list(client.managers()) == ["10.0.0.2:2377", "10.0.0.101:2377", "10.0.0.102:2377"]


def test_agent_moves_on_from_a_manager_that_accepts_streams_but_names_no_leader(tmp_path, monkeypatch):
    async def accept(address, _material):
        return address

    monkeypatch.setattr("stackd.daemon.roles.manager_client.open_node_stream", accept)
    data_dir = a_data_dir(tmp_path)
    client = ManagerClient(data_dir, data_dir.credentials, ("a:1", "b:1", "c:1"))
    client.redirect("b:1")
    assert [asyncio.run(client.stream()) for _ in range(4)] == ["b:1", "c:1", "a:1", "b:1"]


def test_the_join_address_stands_in_for_its_manager_through_new_lists_and_leaders(tmp_path, monkeypatch):
    async def accept(address, _material):
        return address

    monkeypatch.setattr("stackd.daemon.roles.manager_client.open_node_stream", accept)
    data_dir = a_data_dir(tmp_path)
    data_dir.save(msgspec.structs.replace(data_dir.identity, joined_at="public:1", joined_manager="private:1"))
    data_dir.save_managers(("other:1", "private:1"))
    client = ManagerClient(data_dir, data_dir.credentials)
    assert [asyncio.run(client.stream()) for _ in range(3)] == ["other:1", "public:1", "other:1"]
    client.redirect("private:1")
    assert list(client.managers()) == ["public:1", "private:1", "other:1"]
    assert asyncio.run(client.stream()) == "public:1"

    data_dir.save_managers(("other:1",))
    client.redirect("")
    assert list(client.managers()) == ["other:1", "public:1"]
