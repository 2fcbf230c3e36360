"""A company's orders: `company.py` migrates the database to $SCHEMA, and `create_application` serves and adds orders."""

import contextlib
import os
from pathlib import Path

import psycopg2

SCHEMA = int(os.environ["SCHEMA"])

MIGRATIONS = (
    "create table if not exists orders as select 1 as id",
    "select pg_sleep(10); alter table orders add column if not exists note text",  # as slow as on a large table
    "alter table orders add column if not exists price integer not null",  # fails, because there are orders
    "alter table orders add column if not exists currency text",
)

COLUMNS = ("id", "note", "price", "currency")


def query(statement):
    """Run SQL in a transaction of its own, and return the number of rows."""
    password = Path("/run/secrets/db_password").read_text().strip()
    database = psycopg2.connect(host="db", user="company", password=password)
    with contextlib.closing(database), database, database.cursor() as cursor:
        cursor.execute(statement)
        return cursor.rowcount


def count_orders():
    return query(f"select {COLUMNS[SCHEMA - 1]} from orders")


def create_application():
    """Check the schema, as many frameworks do at their start, and return the WSGI application."""
    count_orders()

    def application(environ, start_response):
        if environ["REQUEST_METHOD"] == "POST":
            query("insert into orders default values")
        body = f"schema {SCHEMA}: {count_orders()} orders\n"
        start_response("200 OK", [("Content-Type", "text/plain")])
        return [body.encode()]

    return application


if __name__ == "__main__":
    query(MIGRATIONS[SCHEMA - 1])
