"""Real databases return after a failed version that wrote nothing, and stay after one that wrote, on both executors."""

import json
from contextlib import ExitStack

import pytest

from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import running_node
from tests.support.images import applications

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "docker", "applications"), pytest.mark.timeout(900)]

SECONDS = 240.0
STAYS = 5
REVERTED = 6


@pytest.fixture(scope="module", params=["docker", "process"])
def node(request):
    with ExitStack() as stack:
        engine = stack.enter_context(private_dockerd()) if request.param == "docker" else None
        yield stack.enter_context(running_node(request.param, engine))


def apply(node, stack, service, code):
    document = {"x-stackd": {"dialect": "compose"}, "volumes": {"data": {}}}
    file = node.home / f"{stack}.yaml"
    file.write_text(json.dumps(document | {"services": {"db": service | {"restart": "always"}}}))
    done = node.cli("apply", "-f", file, "--yes", seconds=SECONDS)
    assert done.code == code, done.out + done.err
    return " ".join(done.err.split())


def output(node, stack, *command):
    return node.cli("exec", f"{stack}_db", *command).out.strip()


def checked_by(*command):
    return {"healthcheck": {"test": ["CMD", *command], "interval": "1s", "start_period": "2m"}}


@pytest.mark.needs("postgres", "postgres-next")
def test_a_new_major_version_of_postgres_is_reverted(node):
    node.load_image(applications.postgres_image())
    node.load_image(applications.postgres_next_image())
    psql = ("psql", "-h", "127.0.0.1", "-U", "postgres", "-Atc")
    old = {"image": "postgres:15", "environment": {"POSTGRES_PASSWORD": "x"}, "volumes": ["data:/var/lib/postgresql/data"]}
    old |= checked_by(*psql, "select 1")
    apply(node, "shop", old, 0)
    output(node, "shop", *psql, "create table orders as select 7")

    apply(node, "shop", old | {"image": "postgres:18"}, REVERTED)
    assert output(node, "shop", *psql, "table orders") == "7"

    upgrade = ["sh", "-c", "echo 'drop table orders' | gosu postgres postgres --single; exit 1"]
    assert "has files that have changed" in apply(node, "shop", old | {"command": upgrade}, STAYS)
    node.kill()
    node.start()
    assert "has files that have changed" in apply(node, "shop", old | {"image": "postgres:18"}, STAYS)


def test_a_misspelt_setting_of_redis_is_reverted_on_the_volume_of_its_image(node):
    node.load_image(applications.redis_image())
    old = {"image": "redis:7"} | checked_by("redis-cli", "ping")
    apply(node, "cache", old, 0)
    output(node, "cache", "redis-cli", "set", "orders", "7")  # it saves this only while it stops

    apply(node, "cache", old | {"command": ["--apendonly", "yes"]}, REVERTED)
    assert output(node, "cache", "redis-cli", "get", "orders") == "7"


def test_a_program_with_sqlite_in_a_host_folder_is_reverted_until_it_has_migrated(node, tmp_path):
    def version(statement, ending):
        code = f"import sqlite3, time; sqlite3.connect('notes.sqlite3').execute('{statement}'); {ending}"
        keys = {"image": "app:1", "working_dir": "/srv", "volumes": [f"{tmp_path}:/srv"], "stop_signal": "SIGINT"}
        return keys | {"entrypoint": ["python3", "-c", code]} | checked_by("test", "-e", "/ready")

    node.load_image(applications.gunicorn_image())
    apply(node, "notes", version("create table if not exists notes (id)", "open('/ready', 'w'); time.sleep(9999)"), 0)

    apply(node, "notes", version("select * from notes", "import missing"), REVERTED)
    assert output(node, "notes", "ls", "/ready") == "/ready"
    assert "has files that have changed" in apply(node, "notes", version("alter table notes add text", "import missing"), STAYS)
