"""The services under trial. Each says how to commit a numbered write, and how to read back and check all that it has."""

from __future__ import annotations

import hashlib
import socket
import struct

from tests.support.images.applications import postgres_image, sqlite_image
from tests.support.images.archives import entry, layer
from tests.support.needs import POSTGRES
from tests.vm.guest import PATIENCE_SECONDS, output_of


def _connect(server, port):
    return socket.create_connection((server.address, port), PATIENCE_SECONDS)


def _script(path, text):
    return entry(path, text.encode(), mode=0o755)


def _published(port):
    """Publish a port only on the task's node, so that the client knows which node answers."""
    return [{"target": port, "published": port, "mode": "host"}]


class PostgresSession:
    """The few messages of PostgreSQL's protocol that a trusted client needs. Any failure is a `ConnectionError`."""

    def __init__(self, connection):
        self._connection = connection
        self._reader = connection.makefile("rb")
        greeting = struct.pack("!HH", 3, 0) + b"user\0postgres\0\0"
        connection.sendall(struct.pack("!I", len(greeting) + 4) + greeting)
        self._read_rows()

    def query(self, text):
        """Return the values of a query with one column, once the server has committed it."""
        self._connection.sendall(struct.pack("!cI", b"Q", len(text) + 5) + text.encode() + b"\0")
        return self._read_rows()

    def commit(self, number):
        started = "extract(epoch from pg_postmaster_start_time())"
        return float(self.query(f"insert into orders values ({number}, repeat(md5('{number}'), 8)) returning {started}")[0])

    def _read_rows(self):
        rows = []
        while True:
            kind, length = struct.unpack("!cI", self._read(5))
            body = self._read(length - 4)
            match kind:
                case b"D":
                    rows.append(body[6:].decode())
                case b"E":
                    raise ConnectionError(body.replace(b"\0", b" ").decode())
                case b"Z":
                    return rows

    def _read(self, count):
        data = self._reader.read(count)
        if len(data) < count:
            raise ConnectionError("the server has closed the connection")
        return data


class Postgres:
    name = "postgres"
    port = 5432
    volumes = ("data:/var/lib/postgresql/data",)
    open_session = PostgresSession

    def build_image(self):
        initdb = _script("usr/local/bin/initdb", f'#!/bin/sh\nexec {POSTGRES}/initdb --data-checksums --wal-segsize=1 "$@"\n')
        access = entry("etc/hba.conf", b"local all all trust\nhost all,replication all all trust\n")
        return postgres_image(f"{self.name}:trial", layer(initdb, access))

    def describe_service(self):
        settings = ("hba_file=/etc/hba.conf", "shared_buffers=16MB", "min_wal_size=32MB", "max_wal_size=48MB", "autovacuum=off")
        return {
            "command": ["postgres", *(f"--{setting}" for setting in settings)],
            "environment": {"POSTGRES_PASSWORD": "unused"},
            "ports": _published(self.port),
        }

    def create_tables(self, server):
        with _connect(server, self.port) as connection:
            PostgresSession(connection).query("""
                create extension if not exists amcheck;
                create table if not exists orders (number bigint primary key, note text not null)
            """)

    def read_checked(self, server):
        """Return the numbers of all stored commits, after checking each row, the table, its index and every page's checksum."""
        with _connect(server, self.port) as connection:
            session = PostgresSession(connection)
            assert session.query("show data_checksums") == ["on"]
            assert session.query("select msg from verify_heapam('orders')") == []
            session.query("select bt_index_check('orders_pkey', heapallindexed => true)")
            assert session.query("select number from orders where note <> repeat(md5(number::text), 8)") == []
            numbers = session.query("select number from orders")
        options = ("--target=blackhole", "--wal-method=none", "--checkpoint=fast", "--no-manifest")
        output_of(POSTGRES / "pg_basebackup", "-h", server.address, "-U", "postgres", *options)
        return set(map(int, numbers))


# One request is one line, on a connection that stays open. The order of the syncs is that of a careful application.
_UPLOADS_SERVER = """#!/bin/sh
set -e
sql() { sqlite3 -cmd '.timeout 600000' -cmd 'pragma synchronous = extra' /app/data/shop.db "$1"; }
while read -r verb number; do
  case $verb in
    create) sql 'create table if not exists orders (number integer primary key)' ;;
    commit)
      yes "$number" | head -c 20000 >"/uploads/.$number"
      sync "/uploads/.$number"
      mv "/uploads/.$number" "/uploads/$number"
      sync /uploads
      sql "insert into orders values ($number)"
      cat /tmp/started ;;
    check) sql 'pragma integrity_check' ;;
    rows) sql 'select number from orders' ;;
    files) find /uploads -type f ! -name '.*' -exec md5sum {} + ;;
  esac
  echo done
done
"""


class UploadsSession:
    def __init__(self, connection):
        self._connection = connection
        self._reader = connection.makefile("r")

    def query(self, text):
        self._connection.sendall(f"{text}\n".encode())
        lines = []
        while (line := self._reader.readline()) != "done\n":
            if not line:
                raise ConnectionError(f"the server has closed the connection after {lines}")
            lines.append(line.strip())
        return lines

    def commit(self, number):
        return float(self.query(f"commit {number}")[0])


class Uploads:
    """Each commit is an uploaded file in one volume, and a row of SQLite in another."""

    name = "uploads"
    port = 8000
    volumes = ("data:/app/data", "uploads:/uploads")
    open_session = UploadsSession

    def build_image(self):
        return sqlite_image(f"{self.name}:trial", layer(_script("app/serve", _UPLOADS_SERVER)))

    def describe_service(self):
        command = f"date +%s >/tmp/started; exec nc -ll -p {self.port} -e /app/serve"
        return {"command": ["sh", "-c", command], "init": True, "ports": _published(self.port)}

    def create_tables(self, server):
        with _connect(server, self.port) as connection:
            UploadsSession(connection).query("create")

    def read_checked(self, server):
        """Return the numbers of all stored commits, after checking the database and the file of each row."""
        with _connect(server, self.port) as connection:
            session = UploadsSession(connection)
            assert session.query("check") == ["ok"]
            numbers = session.query("rows")
            digests = {path: digest for digest, path in map(str.split, session.query("files"))}
        for number in numbers:
            content = (f"{number}\n" * 20000)[:20000].encode()
            assert digests.get(f"/uploads/{number}") == hashlib.md5(content).hexdigest(), f"upload {number} is lost or damaged"
        return set(map(int, numbers))


WORKLOADS = {workload.name: workload for workload in (Postgres(), Uploads())}
