"""Tests that Raft directories written by earlier versions still open. Never regenerate the fixtures in
`tests/fixtures/raft`.
"""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path

from stackd.raft.directory import open_directory
from stackd.raft.disk import SystemDisk
from stackd.raft.frame import Kind, RaftIdentity
from stackd.raft.member import ClusterMember
from stackd.raft.membership import Membership
from stackd.raft.storage import open_storage
from tests.support.builders.raft import SEALER, US

RECORDED = Path(__file__).parents[2] / "fixtures" / "raft"


async def recovered_state(path: Path) -> tuple[bytes | None, list[bytes]]:
    """Start a member on the directory, and return its snapshot content and entry data."""
    directory = open_directory(path, SEALER, US)
    member = ClusterMember(directory.disk, SEALER, directory.identity)
    snapshot = await member.start()
    await member.close()
    return snapshot, [entry.data async for entry in member.committed() if entry.data]


def test_single_member_raft_directory_from_an_earlier_version_opens(tmp_path: Path) -> None:
    path = tmp_path / "raft"
    shutil.copytree(RECORDED / "alone-1", path)
    expected = (b"state: 1 2", [b"3", b"4" * 300, b"5", b"6"])
    assert asyncio.run(recovered_state(path)) == expected
    assert asyncio.run(recovered_state(path)) == expected


def test_follower_raft_directory_from_an_earlier_version_keeps_members_term_and_entries(tmp_path: Path) -> None:
    path = tmp_path / "raft"
    shutil.copytree(RECORDED / "follower-1", path)
    opened = open_storage(SystemDisk(path), SEALER, RaftIdentity("cluster1", "b"), Membership.sole("b"))
    assert opened.content == b"state: 1 2"
    assert [entry.data for entry in opened.journal[1:] if entry.kind == Kind.ENTRY and entry.data] == [b"3", b"4" * 300, b"5"]
    assert opened.journal.membership.voter_ids == set("abc")
    assert opened.journal.membership.learner_ids == {"d"}
    assert opened.journal.getCurrentTerm() == 2
    opened.journal.close()
