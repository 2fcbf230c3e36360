"""A small shop: `application` takes orders, `shop.py work` ships them, and `shop.py migrate` updates the database schema."""

import contextlib
import os
import socket
import sys
import time
from pathlib import Path

import psycopg2

VERSION = os.environ["VERSION"]

MIGRATIONS = {
    "1": "create table if not exists orders (id serial primary key, shipped boolean not null default false)",
    "2": "alter table orders add column if not exists note text",
    "3": "alter table orders add column price integer not null",  # fails once there are orders
}


def query(statement, *values):
    """Run one SQL statement in a transaction of its own, and return its first row, if any."""
    password = Path("/run/secrets/db_password").read_text().strip()
    with contextlib.closing(psycopg2.connect(password=password)) as database, database, database.cursor() as cursor:
        cursor.execute(statement, values)
        return cursor.fetchone() if cursor.description else None


def redis(command):
    """Send one command to Redis, and return the last word of the reply."""
    with socket.create_connection(("queue", 6379), timeout=30) as connection:
        connection.sendall(f"{command}\r\n".encode())
        return connection.recv(4096).split()[-1].decode()


def application(environ, start_response):
    """Take an order on POST, and report the version and the orders on GET."""
    if environ["PATH_INFO"] == "/up":
        body = "up"
    elif environ["REQUEST_METHOD"] == "POST":
        (order,) = query("insert into orders default values returning id")
        redis(f"LPUSH orders {order}")
        body = f"order {order}"
    else:
        orders, shipped = query("select count(*), count(*) filter (where shipped) from orders")
        body = f"version {VERSION}: {orders} orders, {shipped} shipped"
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [f"{body}\n".encode()]


def work():
    """Ship the queued orders, and wait while the queue or the database is unreachable."""
    while True:
        try:
            if (order := redis("BRPOP orders 10")).isdigit():
                query("update orders set shipped = true where id = %s", order)
        except (OSError, IndexError, psycopg2.OperationalError) as error:
            print(f"retrying: {error}", file=sys.stderr)
            time.sleep(1)


def migrate():
    """Apply the migrations up to that of this version."""
    for version, statement in MIGRATIONS.items():
        if int(version) <= int(VERSION):
            query(statement)


def report():
    """Print the number of orders that are waiting to be shipped."""
    (waiting,) = query("select count(*) from orders where not shipped")
    print(f"version {VERSION}: {waiting} orders are waiting")


if __name__ == "__main__":
    {"work": work, "migrate": migrate, "report": report}[sys.argv[1]]()
