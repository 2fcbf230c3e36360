"""A migration that works on an empty PostgreSQL fails on real rows. A rehearsal finds that, and a rollback undoes it."""

import json
import select
import socket
from contextlib import ExitStack

import pytest

from tests.support.builders.sources import Repository
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images import applications
from tests.support.images.archives import busybox_image

pytestmark = [pytest.mark.needs("root", "net", "git", "restic"), pytest.mark.timeout(900)]

DOCKER = pytest.param("docker", marks=[pytest.mark.needs("docker"), pytest.mark.long])

SHOP = """
x-stackd: {executor: container}
services:
  db:
    image: postgres:15
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    volumes: [data:/var/lib/postgresql/data]
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1, -U, postgres], interval: 1s, start_period: 5m}
    x-stackd:
      backup: {schedule: "0 0 1 1 *", before_update: true}
  migrate:
    image: postgres:15
    entrypoint: [psql, -h, db, -U, postgres, -v, ON_ERROR_STOP=1, -f, /migration.sql]
    environment: {PGPASSWORD: swordfish}
    volumes: [./migration.sql:/migration.sql:ro]
    depends_on: {db: {condition: service_healthy}}
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
volumes: {data: {}}
secrets: {password: {content: swordfish}}
"""
FIRST = "create table if not exists customers (mail text);\n"
SECOND = f"{FIRST}alter table customers rename mail to email;\ncreate unique index on customers (email);\n"


class Site:
    def __init__(self, node, home):
        self.node, self.home = node, home

    def run(self, *arguments, code=0):
        done = self.node.cli(*arguments, seconds=400)
        print(f"$ stackd {' '.join(map(str, arguments))}\n{done.err}{done.out}")
        assert done.code == code, self.node.report()
        return done.out + done.err

    def push(self, image):
        (self.home / "image.tar").write_bytes(image)
        self.run("image", "push", "--file", self.home / "image.tar")

    def sql(self, text, code=0):
        return self.run("exec", "shop_db", "psql", "-U", "postgres", "-Atc", text, code=code).strip()

    def until_copies_are_gone(self):
        self.node.eventually(lambda: "rehearsal-" not in self.node.cli("volume", "ls").out, "the copy's volumes are deleted")


@pytest.fixture(params=["process", DOCKER])
def site(request, tmp_path):
    with ExitStack() as stack:
        network, engines = stack.enter_context(network_of_hosts(1)), []
        if request.param == "docker":
            engines.append(
                stack.enter_context(private_dockerd(namespace=network.hosts[0].namespace, hostname="node1", firewall=True))
            )
        cluster = stack.enter_context(cluster_of(1, engines=engines, network=network))
        cluster.form(1)
        site = Site(cluster[0], tmp_path)
        (tmp_path / "credentials").write_text("RESTIC_PASSWORD=swordfish\n")
        site.run("backup", "target", "add", "nas", tmp_path / "nas", "--credentials", tmp_path / "credentials")
        yield site


@pytest.mark.long
@pytest.mark.needs("postgres", "applications")
def test_a_rehearsal_catches_a_migration_that_passes_on_an_empty_database_and_a_rollback_undoes_it(site):
    site.push(applications.postgres_image())
    repository = Repository(site.home / "ops")
    repository.commit({"shop/stack.yaml": SHOP, "shop/migration.sql": FIRST, ".stackd.yaml": "on_failure: revert\n"})
    site.run("source", "add", "ops", "--git", repository.path, "--ref", "main")
    site.run("sync", "--wait")
    site.sql("insert into customers select 'c' || (n % 199999) || '@example.org' from generate_series(1, 200000) n")
    assert "shop_data has no snapshot" in site.run("rehearse", "shop", code=1)
    site.run("volume", "backup", "shop_data")
    site.run("rehearse", "shop")

    repository.git("switch", "--create", "unique")
    repository.commit({"shop/migration.sql": SECOND})
    site.run("apply", "-f", repository.path / "shop/stack.yaml", "-p", "empty", "--preview", "1h")
    site.run("stack", "rm", "--yes", "empty")
    output = site.run("rehearse", "shop", "--ref", "unique", code=5)
    assert "migrate failed (exit 3)" in output
    assert "c1@example.org" in output
    assert "@example.org" not in site.run("status", "-o", "json") + site.run("history", "-o", "json")
    assert site.sql("select count(mail) from customers") == "200000"
    site.until_copies_are_gone()

    site.sql("insert into customers values ('after the last backup')")
    repository.git("switch", "main")
    repository.git("merge", "unique")
    assert "--with-data" in site.run("sync", "--wait", code=6)
    assert "does not exist" in site.sql("select count(mail) from customers", code=1)
    site.run("rollback", "--with-data", "--yes")
    assert site.sql("select count(mail) from customers") == "200001"
    assert "shop_data.before-" in site.run("volume", "ls")


@pytest.mark.long
def test_a_copy_reaches_only_itself_and_a_damaged_backup_fails_the_drill(site):
    site.push(busybox_image(name="box:1"))
    host, file = site.node.host_of, site.home / "shop.yaml"
    mail, names = host.call(lambda: (socket.create_server(("", 2525)), socket.socket(type=socket.SOCK_DGRAM)))
    with mail, names:
        names.bind((host.address, 53))
        serve = "test -f /data/index.html || head -c 300000 /dev/urandom >/data/index.html; exec httpd -f -h /data"
        db = {"image": "box:1", "command": ["sh", "-c", serve], "volumes": ["data:/data"], "stop_signal": "SIGKILL"}
        stack = {
            "services": {"db": db | {"ports": ["8080:80"]}},
            "volumes": {"data": {}},
            "x-stackd": {"executor": "container"},
        }
        file.write_text(json.dumps(stack))
        site.run("apply", "-f", file)
        addresses = [one["local"] for link in json.loads(host.run("ip", "-j", "-4", "address")) for one in link["addr_info"]]
        probes = "".join(f"timeout 1 nc {one} 2525; " for one in addresses) + "timeout 1 nslookup mail.test; "
        stack["services"]["probe"] = {
            "image": "box:1",
            "command": ["sh", "-c", f"{probes} wget -qO /dev/null db && wget -qO /dev/null shop_db"],
            "dns": [host.address],
            "deploy": {"mode": "replicated-job"},
            "x-stackd": {"run": "by-hand"},
        }
        file.write_text(json.dumps(stack))
        site.run("apply", "-f", file)
        site.run("volume", "backup", "shop_data")
        site.run("rehearse", "shop", "--check", "probe")
        assert select.select([mail, names], [], [], 0)[0] == []
        site.run("run", "shop_probe")
        assert select.select([mail, names], [], [], 0)[0] == [mail, names]

    pack = max((site.home / "nas").glob("data/*/*"), key=lambda path: path.stat().st_size)
    pack.write_bytes(bytes(pack.stat().st_size))
    assert "could not be restored" in site.run("rehearse", "shop", code=5)
    site.until_copies_are_gone()
