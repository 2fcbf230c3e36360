"""The WSGI program of every application. Gunicorn listens first and then imports it, which takes a while.

It keeps rows in PostgreSQL, or in the service that API names, and uploads in a folder. Commits append to `settings.py`.
"""

import atexit
import functools
import os
import socket
import time
from http.client import HTTPConnection
from pathlib import Path

import psycopg2
import settings

UPLOADS = Path("/uploads")
FINISHED_WORK = UPLOADS / "finished-work"

if "BROKEN" in os.environ:
    raise ImportError("a variable is wrong")
time.sleep(settings.LOAD_SECONDS)
if settings.IS_BROKEN:
    raise ImportError("this version can't start")


def application(environ, start_response):
    method = environ["REQUEST_METHOD"]
    path = environ["PATH_INFO"]
    body = environ["wsgi.input"].read().decode()
    status = "200 OK"
    if path == "/rows" and "API" in os.environ:
        text = ask_api(method, body)
    elif path == "/rows" and environ.get("HTTP_API_LEVEL", "1") > os.environ.get("API_LEVEL", "1"):
        status = "501 Not Implemented"
        text = "the caller is newer than this API"
    elif path == "/rows" and method == "POST":
        text = query("insert into orders values (%s) returning name", body)
    elif path == "/rows":
        text = query("select name from orders")
    elif path == "/uploads" and method == "POST":
        (UPLOADS / body).write_text(body)
        for folder in map(Path, os.environ.get("COPIES", "").split()):
            folder.mkdir(parents=True, exist_ok=True)
            (folder / body).write_text(body)
        text = body
    elif path == "/uploads":
        text = "\n".join(file.read_text() for file in UPLOADS.iterdir())
    elif path == "/about":
        text = describe()
    else:
        text = "shop"
    start_response(status, [("Content-Type", "text/plain"), ("Content-Length", str(len(text)))])
    return [text.encode()]


def describe():
    """Return the facts by which a visitor can tell that a commit is live."""
    facts = [f"code {settings.CODE}", f"greeting {os.environ.get('GREETING')}"]
    facts += [f"folder {path}" for path in Path("/").iterdir()]
    if FINISHED_WORK.exists():
        facts.append("work finished")
    if "CACHE" in os.environ:
        with socket.create_connection((os.environ["CACHE"], 6379), timeout=5) as cache:
            cache.sendall(b"PING\r\n")
            facts.append(f"cache {cache.recv(16).decode().strip()}")
    return "\n".join(facts)


@atexit.register
def finish_work():
    """Delay the exit by WORK_SECONDS, as a background job does. Gunicorn's worker keeps its port open meanwhile."""
    if "WORK_SECONDS" in os.environ:
        time.sleep(int(os.environ["WORK_SECONDS"]))
        FINISHED_WORK.touch()


def ask_api(method, body):
    api = HTTPConnection(os.environ["API"], 8000, timeout=20)
    try:
        api.request(method, "/rows", body, {"API-Level": os.environ.get("API_LEVEL", "1")})
        response = api.getresponse()
        if response.status != 200:
            raise RuntimeError(f"the API answered {response.status}")
        return response.read().decode()
    finally:
        api.close()


def query(statement, *values):
    try:
        connect().cursor().execute("select 1")  # as a pool does before it hands out a connection
    except psycopg2.Error:
        connect.cache_clear()
    with connect().cursor() as cursor:
        cursor.execute(statement, values)
        return "\n".join(name for (name,) in cursor)


@functools.cache
def connect():
    deadline = time.monotonic() + 10  # a restart of the database then slows requests, instead of failing some by chance
    while True:
        try:
            database = psycopg2.connect(host="db", user="postgres", password="shop", connect_timeout=10, tcp_user_timeout=5000)
            break
        except psycopg2.OperationalError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)
    database.autocommit = True
    database.cursor().execute("create table if not exists orders (name text)")
    return database
