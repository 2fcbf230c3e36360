"""Early health checks on a real Docker Engine."""

from __future__ import annotations

import json

import pytest

from stackd.agent.executor.docker.engine.records import parse_container
from stackd.base.time import SECOND
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("root", "docker", "net")

PROGRAM = "sleep 1; touch /ready; exec httpd -f -p 8000 -h /etc"


@pytest.fixture(scope="module")
def node():
    with network_of_hosts(1) as network, private_dockerd(namespace=network.hosts[0].namespace) as engine:
        engine.import_image("localhost/web:1", busybox_archive())
        with cluster_of(1, engines=[engine], network=network) as cluster:
            cluster.form(1)
            yield cluster[0]


def deploy(node, stack, **check):
    web = {
        "image": "localhost/web:1",
        "init": True,
        "command": ["sh", "-c", PROGRAM],
        "healthcheck": {"test": "test -e /ready", "interval": "1h", "retries": 1, **check},
    }
    file = node.write(f"{stack}.yaml", json.dumps({"services": {"web": web}}))
    assert node.cli("apply", "-f", file, "--detach", "--yes").code == 0


def is_reachable_by_name(node, task):
    script = "timeout 2 wget -qO- http://web:8000/passwd || true"
    return "root" in node.engine.docker("exec", task.container_id, "sh", "-c", script)


def test_unproven_task_serves_after_an_early_check_but_is_not_running_yet(node):
    deploy(node, "new", start_period="0s")  # otherwise the defaults would let the real check run at once
    (task,) = node.eventually(lambda: [one for one in node.tasks("new_web") if "serving" in one.message], "it serves")
    assert task.state == "starting"
    node.eventually(lambda: is_reachable_by_name(node, task), "its name leads to it")


def test_start_interval_works_on_every_engine_and_the_task_keeps_its_name_through_a_restart(node):
    deploy(node, "eager", start_interval="200ms", start_period="1m")
    (task,) = node.eventually(lambda: node.running_tasks("eager_web"), "it runs")
    node.stop()
    node.start()
    node.eventually(lambda: not node.waiting_for and is_reachable_by_name(node, task), "its name leads to it")


@pytest.mark.long
def test_early_checks_overlap_no_other_check(node):
    check = "mkdir /lock || echo overlap >> /log; echo check >> /log; sleep 0.3; rmdir /lock; false"
    deploy(node, "sick", test=check, interval="3s", retries=100)
    (container,) = node.eventually(lambda: node.engine.docker("ps", "-qf", "name=sick_web").split(), "it starts")
    node.eventually(lambda: node.engine.inspect(container)["State"]["Health"]["FailingStreak"] >= 3, "Docker has checked")
    lines = node.engine.docker("exec", container, "cat", "/log").split()
    assert set(lines) == {"check"}
    assert len(lines) > 4


@pytest.mark.long
def test_release_with_a_check_in_the_image_proves_its_first_replica_and_hurries_the_others(node):
    node.engine.import_image("localhost/checked:1", busybox_archive(), "HEALTHCHECK --interval=10s CMD test -e /ready")
    web = {"image": "localhost/checked:1", "init": True, "command": ["sh", "-c", PROGRAM], "deploy": {"replicas": 3}}
    for release in "12":
        file = node.write("own.yaml", json.dumps({"services": {"web": web | {"environment": {"RELEASE": release}}}}))
        assert node.cli("apply", "-f", file, "--yes", seconds=120).code == 0
    containers = (parse_container(node.engine.inspect(task.container_id)) for task in node.running_tasks("own_web"))
    first, second, third = sorted(one.started_at / SECOND for one in containers)
    assert second - first >= 10 + 5
    assert third - second < 10
