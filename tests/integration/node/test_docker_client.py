"""The Docker CLI against a node's `docker.sock`, and `stackd exec`, with a real Docker Engine."""

from __future__ import annotations

import socket

import pytest

from tests.support.builders.stack_files import workers
from tests.support.clients.docker_cli import DockerCommand, clients, run_all_commands
from tests.support.hosts.node import RunningNode

IMAGE = "python:3-alpine"
CLIENTS = clients()


@pytest.mark.parametrize("version", CLIENTS)
def test_docker_cli_swarm_commands_work_alongside_a_gitops_managed_stack(docker_node: RunningNode, version: str) -> None:
    node = docker_node
    docker = DockerCommand(node, CLIENTS[version])
    node.write("work.yaml", workers(replicas=1))
    node.converged("work_job")
    run_all_commands(docker, node.home, image=IMAGE, node=socket.gethostname())

    assert 'stack "work" is owned by source "main"' in docker.refused("service update --replicas 2 work_job")
    assert docker(f"run --rm --network none {IMAGE} echo plain") == "plain\n"
    shell = node.cli("exec", "work_job", "sh", "-c", "echo here; exit 3")
    assert (shell.code, shell.out) == (3, "here\n"), shell.err

    create = ("service", "create", "--name", "hello", "--update-monitor", "200ms")
    made = node.cli(*create, IMAGE, "sleep", "1000")
    assert (made.code, made.out) == (0, "hello converged\n"), made.err
    task = node.tasks("hello")[0].id
    printed = node.cli(*create, "--print-stack", IMAGE, "sleep", "1000")
    (node.home / "hello.yaml").write_text(printed.out)
    assert node.cli("apply", "-f", node.home / "hello.yaml").code == 0
    assert node.cli("service", "update", "hello", "--label-add", "a=b").code == 0
    assert [one.id for one in node.tasks("hello")] == [task]
    assert docker("ps --format {{.Names}}").count("hello.") == 1
    docker("service rm hello")
    node.until(lambda services: "hello" not in services, "the service is removed")
