"""Snapshot consistency and validation of backup repositories."""

from __future__ import annotations

import pytest

from stackd.backup.repository import Repository, SftpDestination, check_repository, parse_sftp_location
from stackd.backup.snapshots import CONSISTENT_TAG, Snapshot, restorable_snapshots
from stackd.base.errors import StackdError
from stackd.base.time import Instant

KEYS = (("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b"))


def test_snapshot_of_a_volume_in_use_is_restorable_if_it_matches_a_consistent_snapshot() -> None:
    def a_snapshot(name: str, at: int, tree: str, *tags: str) -> Snapshot:
        return Snapshot(id=name, at=Instant(at), tree=tree, tags=tags)

    whole, same = a_snapshot("whole", 2, "x", CONSISTENT_TAG, "node:w1"), a_snapshot("unchanged", 3, "x")
    others = (a_snapshot("broken-off", 4, "z"), a_snapshot("first-reading", 1, "y"))
    assert restorable_snapshots((whole, *others, same)) == [same, whole]
    assert whole.node == "w1"


@pytest.mark.parametrize(
    ("location", "place"),
    [
        ("/mnt/nas/backups", None),
        ("sftp:ann@office:/backups", SftpDestination("ann@office", "")),
        ("sftp://ann@office:2222//backups", SftpDestination("ann@office", "2222")),
        ("s3:https://s3.test:9000/bucket/shop", None),
    ],
)
def test_check_repository_accepts_directory_sftp_and_s3_locations(location: str, place: SftpDestination | None) -> None:
    variables = KEYS if location.startswith("s3:") else ()
    check_repository(Repository(location=location, password="x", variables=variables))
    assert parse_sftp_location(location) == place


@pytest.mark.parametrize(
    ("repository", "code"),
    [
        (Repository(location="backups", password="x"), "backup.target.location"),
        (Repository(location="sftp:-oProxyCommand=x:/b", password="x"), "backup.target.location"),
        (Repository(location="rest:http://h/b", password="x"), "backup.target.location"),
        (Repository(location="/b"), "backup.target.bad"),
        (Repository(location="/b", password="x\ny"), "backup.target.bad"),
        (Repository(location="/b", password="x", variables=KEYS), "backup.target.bad"),
        (Repository(location="s3:h/b", password="x"), "backup.target.bad"),
        (Repository(location="s3:h/b", password="x", variables=(*KEYS, ("LD_PRELOAD", "x"))), "backup.target.bad"),
        (Repository(location="sftp:h:/b", password="x", ssh_key="k"), "backup.target.bad"),
    ],
)
def test_check_repository_rejects_invalid_locations_and_credentials(repository: Repository, code: str) -> None:
    with pytest.raises(StackdError) as refused:
        check_repository(repository)
    assert refused.value.code == code
