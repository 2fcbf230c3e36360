"""Tests of finding the dump that a pre-backup command writes."""

from __future__ import annotations

import pytest

from stackd.backup.snapshots import Snapshot, dump_tag
from stackd.manager.volumes.dumps import dump_path
from stackd.spec.stack import ContainerSpec, Mount, MountType

DATABASE = ContainerSpec(
    image="db", env=("DATA=/data/db", "PASSWORD=secret"), mounts=(Mount(type=MountType.VOLUME, source="data", target="/data"),)
)


@pytest.mark.parametrize(
    ("command", "path"),
    [
        ("pg_dump -U app -Fc -f /data/app.dump app", "/data/app.dump"),
        ("mysqldump -p$PASSWORD app|gzip>/data/app.sql.gz 2>/dev/null", "/data/app.sql.gz"),
        ("mongodump --archive=/data/all.bson", "/data/all.bson"),
        ("sqlite3 /data/app.db \".backup '/data/copy.db'\"", "/data/copy.db"),
        ("pg_dump -f /data/new app && mv /data/new /data/app.dump", "/data/app.dump"),
        ('pg_dump -f "${DATA}/app.dump"', "/data/db/app.dump"),
        ("pg_dump -f $PGDATA/app.dump", "$PGDATA/app.dump"),
        ("/usr/local/bin/dump.sh > /dev/null", ""),
        ("echo 'unbalanced", ""),
    ],
)
def test_database_dump_path_is_read_from_the_pre_backup_command(command, path):
    assert dump_path(command, DATABASE, "data") == path


def test_database_dump_path_round_trips_through_a_restic_tag():
    tag = dump_tag("/data/a,b c.dump")
    assert "," not in tag
    assert (Snapshot(id="a", at=0, tags=(tag,)).dump, Snapshot(id="a", at=0).dump) == ("/data/a,b c.dump", None)
