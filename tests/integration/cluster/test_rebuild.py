"""All hosts are destroyed, and new ones get everything back from git, one key, the registry and the backup target."""

from __future__ import annotations

import json
import re
import shlex
import shutil
from pathlib import Path

import pytest

from stackd.spec.cluster_file.keys import CLUSTER_FILE
from tests.integration.cluster.rebuild_support import BACKED_UP, PAGE, Site, needs_shop
from tests.manual.pages import shows
from tests.support.builders.managed_cluster import RECOVERY_KEY, STACK_KEY, sealed
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images import applications
from tests.support.images.archives import entry, layer
from tests.support.servers import docker_registry

pytestmark = [pytest.mark.needs("root", "net", "git"), pytest.mark.timeout(1500)]

EXAMPLE = Path(__file__).parents[3] / "examples" / "stacks" / "shop"
NEED_DATABASE = {"shop_db", "shop_web", "shop_worker", "shop_proxy"}


@pytest.fixture
def site(tmp_path):
    with network_of_hosts(1) as network:
        yield Site(tmp_path, network)


@pytest.fixture
def shop(site):
    """Put the example's images into a private registry, and its files into the repository."""
    code, host = layer(entry("app/shop.py", (EXAMPLE / "shop.py").read_bytes())), site.network.hosts[0]
    with docker_registry.serving(site.home, host) as site.registry:
        builders = applications.postgres_image, applications.redis_image, applications.nginx_image
        images = *(build() for build in builders), applications.gunicorn_image("shop:1", code)
        host.call(lambda: [docker_registry.push_archive(site.home, site.registry, image) for image in images])
        file = shutil.copytree(EXAMPLE, site.repository.path / "stacks" / "shop") / "stack.yaml"
        text = file.read_text().replace(" image: ", f" image: {site.registry}/").replace(", tls: off", "")
        file.write_text(
            text.replace("\n  db:\n", "\n  db:\n    deploy: {placement: {constraints: [node.labels.disk == ssd]}}\n")
        )
        yield site


def open_shop(site):
    """Set the shop up by hand, with the database on the last host, and take five orders."""
    first, last = site.cluster[0], site.cluster[-1]
    site.add_target()
    site.log_in()
    site.run("node", "update", "--entry", "on", first.name)
    site.run("node", "update", "--label-add", "disk=ssd", last.name)
    site.run("secret", "keygen")
    site.run("secret", "encrypt", site.repository.path / "stacks/shop/password.txt")
    site.run(*site.arguments(PAGE["Prepare"]))
    site.repository.commit({}, "version 1")
    site.run("source", "add", "ops", "--git", site.repository.path, "--path", "stacks")
    site.run("sync", "--wait")
    site.until_page("version 1: 0 orders, 0 shipped")
    assert [site.request("POST") for _ in range(5)][-1] == "order 5"
    site.until_page(BACKED_UP)
    site.commit_export()


@pytest.mark.long
@needs_shop
def test_three_hosts_come_back_with_every_row_and_what_is_left_out_is_predicted(shop):
    with shop.new_hosts(3) as old:
        old.form(3)
        open_shop(shop)
        assert shop.gaps() == {"data shop_pgdata"}
        shop.run("volume", "backup", "shop_pgdata")
        assert shop.request("POST") == "order 6"
        path = f"cluster/{CLUSTER_FILE}"
        whole = (shop.repository.path / path).read_text()
        without_label = shop.repository.commit({path: whole.replace("    labels:\n      disk: ssd\n", "")})
        assert shop.gaps() == {f"entry nodes.{old[2].name}", *(f"service {name}" for name in NEED_DATABASE)}
        without_key = shop.repository.commit({path: re.sub(" +age_keys: .*\n", "", whole)})
        assert shop.gaps() == {"key settings.age_keys", "source ops"}
        shop.repository.commit({path: whole})
        shop.run("plan", "--rebuild", "--exit-code")
        before, first = shop.export(), ("--node", old[0].name)

    with shop.new_hosts(1) as new:
        assert "cannot decrypt" in shop.rebuild(*first, "--ref", without_key, code=5).out
        assert not new[0].services()

    with shop.new_hosts(3) as new:
        shop.join_others(shop.rebuild(*first, "--ref", without_label, code=5).out)
        shop.rebuild(*first, "--ref", without_label, code=5)
        assert {name for name in ("shop_queue", *NEED_DATABASE) if not new[0].running_tasks(name)} == NEED_DATABASE

    with shop.new_hosts(3) as new, shop.serving_only_the_backup():
        shop.join_others(shop.rebuild(*first).out)
        shop.until_page(BACKED_UP)
        assert new[0].running_tasks("shop_db")[0].node == new[2].name
        assert shop.export() == before
        shop.run("sync", "--wait")


@pytest.mark.long
@needs_shop
def test_a_single_host_comes_back_with_one_command(shop):
    with shop.new_hosts(1) as old:
        old.form(1)
        open_shop(shop)
        shop.repository.commit({f"cluster/{CLUSTER_FILE}": shop.export().replace("    labels:\n      disk: ssd\n", "")})
        block = PAGE["Find out what would be lost"]
        assert shows(block.commands()[0][1], shop.run(*shop.arguments(block)).out, "node1", "shop_data")
        shop.commit_export()
        shop.run("volume", "backup", "shop_pgdata")
        shop.run("plan", "--rebuild", "--exit-code")
        before = shop.export()

    with shop.new_hosts(1), shop.serving_only_the_backup():
        assert "https://shop.test" in shop.rebuild().out
        assert shop.request() == BACKED_UP
        assert shop.export() == before


def test_init_checks_the_key_first_approves_one_commit_and_binds_joining_nodes(site):
    web = {"image": "any", "command": ["sleep", "600"], "deploy": {"placement": {"constraints": ["node.labels.disk == ssd"]}}}
    text = """
        settings: {allow: [host]}
        nodes: {east: {role: manager}, west: {labels: {disk: ssd}}}
        users: {ci: {role: deployer, stacks: [app, 'app-*'], hosts: ['*.test'], decrypt: true}}
        secrets: {chat: {file: ./chat.enc}}
        sources: {ops: {path: stacks}}
    """
    files = {
        f"cluster/{CLUSTER_FILE}": text,
        "cluster/chat.enc": sealed("x"),
        "stacks/app.yaml": json.dumps({"x-stackd": {"executor": "process"}, "services": {"web": web}}),
    }
    commit = site.repository.commit(files)
    with site.new_hosts(2) as cluster:
        site.key.write_text(STACK_KEY)
        assert "not for the recovery key" in site.rebuild("--node", "east", code=1).err
        assert cluster[0].state == "idle"

        site.key.write_text(RECOVERY_KEY)
        done = site.rebuild("--node", "east")
        assert commit in done.err
        assert {one.name: one.state for one in cluster[0].status().sources} == {"cluster": "converged", "ops": "rolling"}
        assert "not finished: waiting for node west, app_web" in done.out
        site.join_others(done.out)
        planned = site.run("plan", "--rebuild", "-o", "json").json()["command"]
        done = site.run(*shlex.split(planned.replace("FILE", str(site.key)))[1:])
        assert "The rebuild is done" in done.out
        site.run_printed(done.out, "user add")
        assert cluster.eventually(lambda: cluster[0].running_tasks("app_web"), "it runs")[0].node == cluster[1].name
        site.run("plan", "--rebuild", "--exit-code")

        site.repository.commit({f"cluster/{CLUSTER_FILE}": text.replace("role: manager", "role: manager, labels: {a: b}")})
        site.run("sync", "cluster")
        assert "~ update nodes.east" in site.run("plan", "-f", site.repository.path / "cluster").out
        assert "app_web would run 0 of 1" in site.run("node", "update", "--label-rm", "disk", cluster[1].name).err
        site.run("approve", "cluster")
        assert [cluster[0].nodes()[node.name].labels for node in cluster.nodes] == [{"a": "b"}, {}]
        site.run("sync", "cluster")
        assert [cluster[0].nodes()[node.name].labels for node in cluster.nodes] == [{"a": "b"}, {"disk": "ssd"}]
