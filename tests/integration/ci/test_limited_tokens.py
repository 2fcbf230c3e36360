"""A limited token and an OIDC login on real managers, through a follower, with the real CLI and Docker's."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.support.fakes.oidc_issuer import oidc_issuer
from tests.support.hosts import macos_client
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.node import STACKD, WAIT_SECONDS
from tests.support.images.archives import busybox_image

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "docker"), pytest.mark.timeout(400)]

LIFE_SECONDS = 10
WITH_SHORT_LOGINS = (
    "from stackd.manager.auth import oidc_login; from stackd.cli.main import main; "
    f"oidc_login.CERTIFICATE_LIFETIME = {LIFE_SECONDS} * 10**9; main()"
)
STACK = """\
services:
  web:
    image: busybox
    command: [sh, -c, "echo hello from $$0; sleep %d; touch /tmp/up; exec sleep 1000", %s]
    healthcheck: {test: [CMD, test, -e, /tmp/up], interval: 500ms, retries: 1000}
    stop_grace_period: 0s
    deploy: {update_config: {monitor: 1s}}
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with cluster_of(2, started=False) as cluster:
        for node in cluster.nodes:
            node.program, node.options = (sys.executable, "-c", WITH_SHORT_LOGINS), ("--docker-addr", "0.0.0.0:2376")
        cluster.start()
        cluster.form(managers=2)
        for node in cluster.nodes:
            node.load_image(busybox_image(name="busybox:latest"))
        admin(cluster[0], "apply", "-f", stack_file(cluster[0], "blog"))
        yield cluster


def stack_file(node: ClusterNode, name: str, start_seconds: int = 0) -> str:
    (path := node.home / f"{name}.yaml").write_text(STACK % (start_seconds, name))
    return str(path)


def admin(node: ClusterNode, *arguments: str) -> str:
    done = node.cli(*arguments)
    assert done.code == 0, done.err
    return done.out


def job(node: ClusterNode, variables: dict[str, str], *command: str) -> subprocess.CompletedProcess[str]:
    environment = {"PATH": os.environ["PATH"], "HOME": str(node.home), **variables}
    return subprocess.run(
        [*node.host_of.enter, *command], env=environment, capture_output=True, text=True, timeout=2 * WAIT_SECONDS, check=False
    )


def test_limited_token_works_for_its_stacks_alone_through_a_follower(cluster: Cluster) -> None:
    leader = cluster.leader()
    follower = next(node for node in cluster.nodes if node is not leader)
    token = admin(leader, "cluster", "ca", "user", "ci", "--role", "deployer", "--stacks", "shop,shop-pr-*", "--token")
    variables = {"STACKD_CONTEXT": token.strip(), "STACKD_HOST": f"tcp://{follower.address}"}

    def ci(*arguments: str) -> subprocess.CompletedProcess[str]:
        return job(follower, variables, *STACKD, *arguments)

    cluster.eventually(lambda: ci("stack", "ls").returncode == 0, "the follower knows the user")
    for command in (
        ("apply", "-f", stack_file(leader, "shop")),
        ("service", "update", "--env-add", "A=1", "--label-add", "a=1", "shop_web"),
        *(("status",), ("events",), ("service", "ls"), ("stack", "ps", "shop"), ("why", "shop_web"), ("logs", "shop_web")),
    ):
        done = ci(*command)
        assert (done.returncode, "shop" in done.stdout + done.stderr, "blog" in done.stdout) == (0, True, False), done
    for command in (("logs", "blog_web"), ("apply", "-f", stack_file(leader, "blog")), ("node", "ls")):
        done = ci(*command)
        assert (done.returncode, "limited to the stacks shop, shop-pr-*" in done.stderr) == (3, True), done
    assert "shop,shop-pr-*" in admin(leader, "cluster", "ca", "users")
    assert leader.cli("cluster", "ca", "user", "ci", "--role", "deployer", "--token").code == 3


@pytest.mark.needs("git")
def test_limited_token_waits_for_a_git_source_of_its_stacks(cluster: Cluster) -> None:
    node = cluster.leader()
    repository = node.home / "repository"
    repository.mkdir()

    def commit(word: str) -> None:
        (repository / "news.yaml").write_text(STACK % (0, word))
        for command in (("init", "-b", "main"), ("add", "."), ("commit", "-m", word)):
            identity = ("-c", "user.name=Ann", "-c", "user.email=ann@example.com")
            subprocess.run(["git", *identity, "-C", repository, *command], check=True, capture_output=True)

    commit("first")
    admin(node, "source", "add", "news", "--git", str(repository))
    admin(node, "sync", "news", "--wait")
    token = admin(node, "cluster", "ca", "user", "editor", "--role", "deployer", "--stacks", "news", "--token")
    commit("second")
    variables = {"STACKD_CONTEXT": token.strip(), "STACKD_HOST": f"tcp://{node.address}"}
    done = job(node, variables, *STACKD, "sync", "news", "--wait")
    assert (done.returncode, "blog" in done.stdout) == (0, False), done
    assert "second" in job(node, variables, *STACKD, "history").stdout


def test_docker_cli_deploys_and_lists_only_the_users_stacks(cluster: Cluster) -> None:
    node = cluster[1]
    certificates = str(node.home / "certificates")
    admin(node, "cluster", "ca", "user", "whale", "--role", "deployer", "--stacks", "wiki", "--docker-certs", certificates)
    variables = {
        "DOCKER_HOST": f"tcp://{node.host_of.address}:2376",
        "DOCKER_TLS_VERIFY": "1",
        "DOCKER_CERT_PATH": certificates,
    }

    def docker(*arguments: str) -> subprocess.CompletedProcess[str]:
        return job(node, variables, "docker", *arguments)

    file = node.home / "docker.yaml"
    file.write_text("version: '3.8'\n" + STACK % (0, "wiki"))
    cluster.eventually(lambda: docker("service", "ls").returncode == 0, "the manager knows the user")
    for command in (
        *[("stack", "deploy", "-c", str(file), "wiki")] * 2,
        ("service", "ls"),
        ("stack", "ps", "wiki"),
        ("network", "ls"),
    ):
        done = docker(*command)
        assert (done.returncode, "wiki" in done.stdout, "blog" in done.stdout) == (0, True, False), done
    for command in (("stack", "deploy", "-c", str(file), "blog"), ("service", "rm", "blog_web"), ("node", "ls"), ("ps",)):
        assert docker(*command).returncode != 0, command
    assert docker("stack", "rm", "wiki").returncode == 0
    assert node.services()["blog_web"].converged


def test_command_that_outlasts_its_certificate_logs_in_again_after_the_issuer_rotates_its_key(cluster: Cluster) -> None:
    leader = cluster.leader()
    follower = next(node for node in cluster.nodes if node is not leader)
    with ExitStack() as cleanup:
        issuer = leader.host_of.call(lambda: cleanup.enter_context(oidc_issuer()))
        options = ("--role", "deployer", "--stacks", "slow", "--issuer", issuer.url, "--claim", "repository_id=4711")
        context = leader.home / "context.json"
        context.write_text(admin(leader, "cluster", "ca", "user", "job", *options))
        assert json.loads(context.read_text())["key"] == ""
        sign = issuer.token
        issuer.token = lambda audience: issuer.rotate() or sign(audience)
        variables = {"STACKD_CONTEXT": str(context), "STACKD_HOST": f"tcp://{follower.address}"}
        assert "error[login.token.missing]" in job(leader, variables, *STACKD, "status").stderr
        file = stack_file(leader, "slow", 2 * LIFE_SECONDS)
        done = job(leader, variables | issuer.actions_variables, *STACKD, "apply", "-f", file)
        assert done.returncode == 0, done.stderr
    assert len([event for event in leader.events() if event.kind == "user.login"]) >= 2


def test_remote_commands_work_without_the_calls_that_only_linux_has(cluster: Cluster) -> None:
    node = cluster.leader()
    token = admin(node, "user", "add", "laptop", "--role", "admin", "--token").strip()

    def laptop(*arguments: str, address: str = node.address) -> subprocess.CompletedProcess[str]:
        variables = {"STACKD_CONTEXT": token, "STACKD_HOST": f"tcp://{address}"}
        return job(node, variables, sys.executable, "-P", macos_client.__file__, *arguments)

    for command in (
        *((verb, "-f", stack_file(node, "notes")) for verb in ("validate", "plan", "apply")),
        *(("status",), ("history",), ("logs", "notes_web"), ("exec", "notes_web", "true"), ("stack", "rm", "notes")),
    ):
        done = laptop(*command)
        assert done.returncode == 0, done
    closed = f"{node.address.rpartition(':')[0]}:1"
    done = laptop("stack", "ls", address=closed)
    assert (closed in done.stderr, "Traceback" in done.stderr) == (True, False), done
