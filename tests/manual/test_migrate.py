"""Stacks of the real Swarm and Compose move to stackd, back again, and on to git."""

import re

import pytest

from tests.manual.machines import operator_of, start_daemon, task_ids, type_until
from tests.manual.pages import Page

pytestmark = pytest.mark.needs("docker", "git")

PAGE = Page("guides/migrate.md")
SHOP = {
    "version": "3.9",
    "services": {"web": {"image": "web:1"}, "db": {"image": "web:1", "volumes": ["data:/data"]}},
    "volumes": {"data": {}},
}
CONFIRMED = {"stackd apply": "stackd apply --yes"}
IN_DATABASE = "docker exec $(docker ps -q --filter volume=shop_data)"


@PAGE.followed("Move from Swarm")
def test_a_stack_moves_from_swarm_and_back_and_then_outlives_the_swarm(tmp_path):
    with operator_of(tmp_path, managers=0, docker=True) as user:
        user.image("web:1")
        # Swarm needs IPVS for virtual IPs, and not every kernel has it.
        services = {name: one | {"deploy": {"endpoint_mode": "dnsrr"}} for name, one in SHOP["services"].items()}
        user.type(f"docker swarm init --advertise-addr {user.manager.host_of.address}")
        user.type(f"docker stack deploy --resolve-image never -c {user.write('old.yaml', SHOP | {'services': services})} shop")
        type_until(user, "docker service ls | grep -c 1/1", "2")
        user.type(f"{IN_DATABASE} touch /data/rows")

        user.follow(PAGE["Move from Swarm"], words={"203.0.113.7": user.manager.host_of.address})
        user.follow(PAGE["Move from Swarm", 1])
        assert PAGE["Move from Swarm", 3].shown_in(user.follow(PAGE["Move from Swarm", 2]), "x3k9", "p2v7", "node2")
        user.follow(PAGE["Move from Swarm", 4], words=CONFIRMED)
        user.type(PAGE.quoted("stackd stack hand-back shop"))
        type_until(user, "docker service ls | grep -c 1/1", "2")
        user.type(f"{IN_DATABASE} cat /data/rows")

        user.follow(PAGE["Move from Swarm", 4], words=CONFIRMED)
        tasks = task_ids(user, "")
        user.type(PAGE.quoted("docker stack rm"))
        user.type(PAGE.quoted("docker swarm leave"))
        user.type("stackd exec shop_db cat /data/rows")
        assert task_ids(user, "") == tasks


@pytest.mark.needs("docker-compose")
@PAGE.followed("Move from Compose", "Go back to Compose", "Continue with git")
def test_the_containers_of_compose_keep_running_through_the_move_the_way_back_and_adoption_by_git(tmp_path):
    def processes():
        return user.type("docker inspect --format '{{.State.Pid}}' $(docker ps -q)")

    with operator_of(tmp_path, managers=0, docker=True) as user:
        user.image("web:1")
        user.type(f"docker compose -f {user.write('shop/compose.yaml', SHOP)} up -d")
        before = processes()
        start_daemon(user.manager, f"{PAGE.quoted('stackd up')} {user.manager.source}")
        user.until(lambda: not user.manager.waiting_for, "the node is ready")
        user.follow(PAGE["Move from Compose"])
        assert (len(task_ids(user, "")), processes()) == (2, before)
        user.follow(PAGE["Go back to Compose"])
        assert sorted(user.type("docker ps --format '{{.Names}}'").split()) == ["shop-db-1", "shop-web-1"]

        user.follow(PAGE["Move from Compose"], 2)
        user.type("git init ops; cp -r stacks ops; cd ops; git add .; git commit -m shop")
        user.follow(PAGE["Continue with git"], words={"https://git.example.org/you/shop.git": tmp_path / "ops"})
        user.type("stackd sync shop --wait")
        assert re.search("shop .*shop", user.type("stackd stack ls"))
        assert processes() == before
