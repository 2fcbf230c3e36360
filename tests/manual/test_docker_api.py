"""The Docker CLI against stackd's socket, from the host, from a task and from another machine."""

import re
import shlex
import shutil
from pathlib import Path

import pytest

from tests.manual.machines import operator_of, start_daemon, task_ids, type_until
from tests.manual.pages import Page
from tests.manual.reader import serving
from tests.support.servers.git import SSH_PORT, ssh_server

pytestmark = pytest.mark.needs("docker")

PAGE = Page("guides/migrate.md")
START = "Use the Docker CLI and API"


@pytest.mark.needs("docker-compose")
@PAGE.followed(START, "Containers on overlay networks")
def test_docker_runs_services_and_attaches_containers_to_their_network(tmp_path):
    with operator_of(tmp_path, docker=True) as user:
        user.image("alpine:latest")
        user.image("web:1", serving("from the service", 80))
        user.image("postgres:latest", serving("from the container", 80))
        user.write("stack.yml", {"version": "3.9", "services": {"web": {"image": "web:1"}}})
        user.follow(PAGE[START], 0, 1, 2, 3, 4, words={"example.org": "localhost"})
        assert len(task_ids(user, "hello")) == 3
        user.manager.converged("shop_web")
        assert "ping localhost" in user.type(f"echo 'ps; exit' | script -qec {shlex.quote(PAGE[START].command(5))} /dev/null")

        block = PAGE["Containers on overlay networks"]
        user.follow(block, 0)
        user.type("docker service create --quiet --name web --network shared web:1")
        assert "from the service" in user.follow(block, 1, 2)
        for name in ("db", re.search(r"--ip (\S+)", block.source)[1]):
            type_until(user, f"stackd exec web wget -qO- {name}", "from the container")
        user.type("docker run -d --name CONTAINER alpine")
        user.follow(block, 3)
        type_until(user, "docker exec CONTAINER wget -qO- web", "from the service")
        networks = re.search("`(.*)`", block.source)[1]
        user.write(
            "compose.yaml", f"{networks}\nservices: {{a: {{image: alpine, command: wget -qO- web, networks: [shared]}}}}"
        )
        assert "from the service" in user.follow(block, 4)


@pytest.mark.needs("traefik")
@PAGE.followed("Mounting the socket")
def test_traefik_finds_a_service_through_the_mounted_socket(tmp_path):
    with operator_of(tmp_path, docker=True) as user:
        user.image("traefik:v3", Entrypoint=["/traefik", "--global.checkNewVersion=false"])
        user.image("web:1", serving("behind Traefik"))
        stack = PAGE["Mounting the socket"].yaml
        program = [f"{shutil.which('traefik')}:/traefik:ro", *(f"{one}:{one}:ro" for one in Path("/").glob("lib*/ld-linux*"))]
        stack["services"]["proxy"]["volumes"] += program  # an image of its size would take long to load
        labels = {
            "traefik.http.routers.web.rule": "Host(`proxy`)",
            "traefik.http.services.web.loadbalancer.server.port": "8000",
        }
        stack["services"]["web"] = {"image": "web:1", "deploy": {"labels": labels}}
        user.type(f"stackd apply -f {user.write('shop.yaml', stack)}")
        type_until(user, "stackd exec shop_web wget -qO- proxy", "behind Traefik")


@pytest.mark.needs("sshd")
@PAGE.followed("Forming a cluster", "From another machine")
def test_docker_forms_a_cluster_and_reaches_it_over_ssh_and_tls(tmp_path):
    with operator_of(tmp_path, 2, managers=0) as user, ssh_server(user.manager.where, tmp_path):
        other, forming = user.cluster[1], PAGE["Forming a cluster"]
        user.follow(PAGE[START], 0)
        user.words["STKN-1-..."] = re.findall(r"STKN-1-\S+", user.follow(forming, 0, 1))[-1]
        user.follow(forming, 2, on=other, words={"203.0.113.7": user.manager.host_of.address})
        user.cluster.until_ready(2)
        user.follow(forming, 3, on=other)
        user.until(lambda: list(user.manager.nodes()) == ["node1"], "the node has left")
        user.type("docker service create --detach --no-resolve-image --replicas 0 --name hello alpine; unset DOCKER_HOST")

        user.resolve("node1")
        known = f"-o UserKnownHostsFile=$HOME/known_hosts -o HostName={user.manager.host_of.address}"
        user.program("ssh", f'exec {shutil.which("ssh")} -F none -p {SSH_PORT} -i ~/deploy {known} "$@"')
        user.follow(PAGE["From another machine"], on=other)
        assert "hello" in user.type("docker --context shop service ls", on=other)

        tls = PAGE["From another machine", 1]
        start_daemon(user.manager, tls.command(0))
        user.follow(tls, 1)
        assert "hello" in user.follow(tls, 2, on=other)
