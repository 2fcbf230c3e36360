"""The way from three hosts to a cluster that follows git, and the stack that explains the concepts."""

import re

import pytest

from tests.manual.machines import operator_of, task_ids, type_until
from tests.manual.pages import Page
from tests.manual.reader import serving
from tests.support.builders.sources import Repository

PAGE = Page("getting-started/first-cluster.md")
CONCEPTS = Page("getting-started/concepts.md")


@pytest.mark.needs("git", "wireguard")
@PAGE.followed()
def test_three_hosts_become_a_cluster_that_survives_a_drain_and_follows_git(tmp_path):
    with operator_of(tmp_path, 3, managers=0) as user:
        user.words |= {f"203.0.113.{number}": node.host_of.address for number, node in enumerate(user.cluster.nodes, 7)}
        for node in user.cluster.nodes:
            node.stop()
            user.follow(PAGE["Start the daemons"], on=node)
        user.words["STKN-1-..."] = re.findall(r"STKN-1-\S+", user.follow(PAGE["Form the cluster"]))[-1]
        for node in user.cluster.nodes[1:]:
            user.follow(PAGE["Form the cluster", 1], on=node)
        listing = user.follow(PAGE["Form the cluster", 2], on=user.cluster[2])
        assert [listing.count(word) for word in ("Ready", "Leader", "Reachable")] == [3, 1, 2]

        user.image("nginx:alpine", serving("welcome", 80))
        stack = user.write("hello.yaml", PAGE["Deploy a stack"]).read_text()
        user.follow(PAGE["Deploy a stack", 1])
        assert sorted(task.node for task in user.manager.running_tasks()) == ["node1", "node2", "node3"]
        assert "welcome" in user.follow(PAGE["Deploy a stack", 2])
        assert "welcome" in user.follow(PAGE["Take a node out of service"])
        assert {task.node for task in user.manager.running_tasks()} == {"node1", "node2"}
        user.follow(PAGE["Take a node out of service", 1])

        repository = Repository(tmp_path / "ops")
        repository.commit({"hello.yaml": stack})
        user.follow(PAGE["Deploy from git"], words={"https://git.example.org/ops.git": repository.path})
        commit = repository.commit({"hello.yaml": stack.replace("replicas: 3", "replicas: 5")})
        assert commit[:7] in user.follow(PAGE["Deploy from git", 1])
        assert len(task_ids(user, "hello_web")) == 5


@CONCEPTS.followed()
def test_the_example_of_the_concepts_has_the_tasks_of_the_diagram(tmp_path):
    with operator_of(tmp_path) as user:
        user.image("web:1", serving("web"))
        user.image("postgres:15", serving("from the database", 5432))
        services = {"web": {"image": "web:1"} | CONCEPTS["Stack"].yaml["services"]["web"], "db": {"image": "postgres:15"}}
        user.write("shop.yaml", {"services": services})
        user.type("stackd apply -f shop.yaml")
        assert {task.name for task in user.manager.running_tasks()} == set(
            re.findall(r"task: (\S+)", CONCEPTS["Concepts"].text)
        )
        type_until(user, f"stackd exec shop_web wget -qO- {CONCEPTS.quoted('db:')}", "from the database")
