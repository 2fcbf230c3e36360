"""Writes to etcd and PostgreSQL twice a second, from inside a task, and appends the results to files in /results."""

import base64
import contextlib
import itertools
import json
import os
import threading
import time
import urllib.request
import uuid
from pathlib import Path

ELECTION_SECONDS = 15
"""Time for which a write to etcd is retried. It covers the election after the death of the leader's host."""


def record(name, text):
    with Path("/results", name).open("a") as file:
        file.write(f"{text}\n")


def put_key(key):
    body, end = json.dumps({"key": base64.b64encode(f"test/{key}".encode()).decode()}).encode(), time.time() + ELECTION_SECONDS
    for member in itertools.takewhile(lambda _: time.time() < end, itertools.cycle((1, 2, 3))):
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://etcd-{member}:2379/v3/kv/put", body, 2):
            return record("keys", key)
        time.sleep(0.05)
    return record("failed-keys", time.ctime())


def insert_rows():
    import psycopg2  # only the image has it

    while True:
        with contextlib.suppress(psycopg2.Error), contextlib.closing(psycopg2.connect(os.environ["DATABASE"])) as database:
            database.autocommit = True
            database.cursor().execute("create table if not exists rows (id text)")
            while True:
                database.cursor().execute("insert into rows values (%s)", (row := uuid.uuid4().hex,))
                record("rows", row)
                time.sleep(0.5)
        time.sleep(1)


if __name__ == "__main__":
    threading.Thread(target=insert_rows, daemon=True).start()
    while True:
        put_key(uuid.uuid4().hex)
        time.sleep(0.5)
