"""Any of three managers can sync private repositories from a separate git server, over SSH and HTTPS."""

from __future__ import annotations

import hashlib
import hmac
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.builders.sources import Repository
from tests.support.builders.stack_files import workers
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.namespaces import Host
from tests.support.images.archives import busybox_image
from tests.support.pki.certificates import Authority
from tests.support.servers.git import HTTPS_PORT, SSH_PORT, https_server, ssh_server

pytestmark = pytest.mark.needs("root", "net", "git", "sshd")

TOKEN = "t0k3n-that-nobody-sees"
SECRET = "a-secret-of-the-forge"


WALL = """
services:
  paper:
    image: python:3-alpine
    command: ["sh", "-c", "cat /m/motd; exec sleep 100000"]
    volumes: ["./posters:/m:ro"]
    stop_grace_period: 1s
    deploy: {mode: global, update_config: {parallelism: 0}}
"""
"""Stack file of a global service that prints a file from the repository."""


class Forge(NamedTuple):
    """The git server's host. `home` contains the repositories and keys."""

    host: Host
    home: Path

    def ssh(self, name: str) -> str:
        return f"ssh://root@{self.host.address}:{SSH_PORT}{self.home}/{name}"

    def https(self, name: str) -> str:
        return f"https://deploy@{self.host.address}:{HTTPS_PORT}/{name}/.git"


@pytest.fixture(scope="module")
def forge(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Forge]:
    home = tmp_path_factory.mktemp("forge")
    cluster.network.add_host(len(cluster.nodes))
    host = cluster.network.hosts[-1]
    authority = Authority(home)
    assert authority.certificate.exists()
    with ExitStack() as servers:
        servers.enter_context(ssh_server(host.enter, home))
        servers.enter_context(https_server(host.enter, home, authority.issue("forge", address=host.address), TOKEN))
        yield Forge(host, home)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with cluster_of(3, started=False) as cluster:
        for node in cluster.nodes:
            node.options = ("--hooks-addr", "127.0.0.1:8000")
        cluster.start()
        cluster.form(3)
        for node in cluster.nodes:
            node.load_image(busybox_image(name="python:3-alpine"))
        yield cluster


def others(cluster: Cluster, node: ClusterNode) -> list[ClusterNode]:
    return [one for one in cluster.nodes if one is not node]


def task_outputs(cluster: Cluster) -> set[str]:
    """Return the output of the `wall_paper` tasks, or an empty set until one runs on every node."""
    leader = cluster.leader()
    tasks = leader.running_tasks("wall_paper")
    outputs = {line.split()[-1] for task in tasks for line in leader.cli("service", "logs", task.id).out.splitlines()}
    return outputs if len(tasks) == len(cluster.nodes) else set()


def contents_of(node: ClusterNode) -> frozenset[str]:
    """Return the names of the files in a manager's content store."""
    return frozenset(path.name for path in (node.data / "content").glob("*"))


def source_view(node: ClusterNode, name: str) -> dict[str, object]:
    return next(one for one in node.cli("source", "ls", "-o", "json").json()["items"] if one["name"] == name)


def test_new_leader_syncs_git_with_the_same_ssh_key_and_keeps_the_deployed_revision(cluster: Cluster, forge: Forge) -> None:
    repository = Repository(forge.home / "ops")
    first = repository.commit({"shop.yaml": workers(name="shop"), "wall.yaml": WALL, "posters/motd": "one\n"})
    leader = cluster.leader()
    follower = others(cluster, leader)[0]
    hosts = ("--known-hosts", forge.home / "known_hosts")
    add = ("source", "add", "ops", "--git", forge.ssh("ops"), "--interval", "1s", *hosts)

    wrong = follower.cli(*add, "--ssh-key", forge.home / "stranger")
    assert wrong.code == 1
    assert "Permission denied" in wrong.err
    assert "as a deploy key" in wrong.err
    assert not cluster.leader().status().stacks
    done = follower.cli("source", "update", "ops", "--ssh-key", forge.home / "deploy", *hosts)
    assert done.code == 0, done.err
    cluster.eventually(lambda: len(leader.running_tasks("shop_job")) == 3, "the first commit runs")
    cluster.eventually(lambda: task_outputs(cluster) == {"one"}, "each node has the files")
    # Exclude the leader's own tasks: they are rescheduled if it stays down for long.
    before = {task.id for task in leader.running_tasks("shop_job") if task.node != leader.name}
    assert before
    cluster.eventually(lambda: source_view(leader, "ops")["label"] == first, "the source shows the commit")

    leader.kill()
    second = repository.commit({"blog.yaml": workers(name="blog", replicas=1), "posters/motd": "two\n"})
    rest = others(cluster, leader)
    cluster.eventually(lambda: source_view(cluster.leader(rest), "ops")["label"] == second, "the next leader has fetched")
    leader.start()
    cluster.until_ready(3)
    now = {task.id for task in cluster.leader().running_tasks("shop_job")}
    assert before <= now, "running tasks must not be replaced"
    cluster.eventually(lambda: task_outputs(cluster) == {"two"}, "each node has the changed file")
    cluster.eventually(lambda: len({contents_of(node) for node in cluster.nodes}) == 1, "the restarted manager has all content")

    allowed, key = forge.home / "deploy.pub", (forge.home / "deploy.pub").read_text()
    allowed.write_text((forge.home / "stranger.pub").read_text())  # the server now accepts a different key
    assert "Permission denied" in follower.cli("sync", "ops").err
    assert follower.cli("source", "update", "ops", "--ssh-key", forge.home / "stranger").code == 0
    allowed.write_text(key)
    assert follower.cli("source", "update", "ops", "--ssh-key", forge.home / "deploy").code == 0

    repository.git("reset", "--hard", first)
    forced = repository.commit({"wiki.yaml": workers(name="wiki", replicas=1)})
    cluster.eventually(lambda: source_view(cluster.leader(), "ops")["label"] == forced, "the force-pushed commit is deployed")
    stacks = {stack.name for stack in cluster.leader().status().stacks}
    assert stacks == {"shop", "wall", "wiki"}


def test_https_git_source_with_a_private_ca_uses_its_token_without_leaking_it(cluster: Cluster, forge: Forge) -> None:
    Repository(forge.home / "site").commit({"site.yaml": workers(name="site", replicas=1)})
    (forge.home / "token").write_text(f"{TOKEN}\n")
    leader = cluster.leader()
    add = ("source", "add", "site", "--git", forge.https("site"), "--token-file", forge.home / "token")
    untrusted = leader.cli(*add)
    assert untrusted.code == 1
    assert "certificate" in untrusted.err
    assert "`stackd source update site --ca FILE`" in untrusted.err
    done = leader.cli("source", "update", "site", "--token-file", forge.home / "token", "--ca", forge.home / "ca.crt")
    assert done.code == 0, done.err
    cluster.eventually(lambda: leader.running_tasks("site_job"), "the site runs")

    pages = [leader.cli(*words).out for words in (("source", "inspect", "site"), ("source", "ls", "-o", "json"), ("events",))]
    for node in cluster.nodes:
        files = dict(files_of(node))
        assert node.data / "node.json" in files
        assert not [path for path, content in files.items() if TOKEN.encode() in content]
        assert TOKEN not in node.log.read_text()
    assert not [page for page in (done.out, done.err, untrusted.err, *pages) if TOKEN in page]


def files_of(node: ClusterNode) -> Iterator[tuple[Path, bytes]]:
    """Yield the path and content of each file in the data directory, except task files. Files may vanish meanwhile."""
    for folder, folders, names in os.walk(node.data):
        if "process" in folders:
            folders.remove("process")
        for path in (Path(folder) / name for name in names):
            with suppress(FileNotFoundError):
                if path.is_file():
                    yield path, path.read_bytes()


def test_git_repository_cannot_take_over_a_stack_deployed_from_another_without_the_adopt_option(
    cluster: Cluster, forge: Forge
) -> None:
    Repository(forge.home / "rival").commit({"site.yaml": workers(name="site", replicas=2)})
    leader = cluster.leader()
    key = ("--ssh-key", forge.home / "deploy", "--known-hosts", forge.home / "known_hosts")
    refused = leader.cli("source", "add", "rival", "--git", forge.ssh("rival"), *key)
    assert refused.code != 0
    assert 'stack "site" belongs to source "site"' in refused.err
    assert len(leader.running_tasks("site_job")) == 1
    assert leader.cli("sync", "rival", "--adopt").code == 0
    cluster.eventually(lambda: len(leader.running_tasks("site_job")) == 2, "the other source has adopted the stack")
    assert leader.cli("sync", "site").code != 0
    assert source_view(leader, "rival")["stacks"] == ["site"]


def test_git_source_rollback_survives_failover_until_a_webhook_reports_a_new_commit(cluster: Cluster, forge: Forge) -> None:
    repository = Repository(forge.home / "cron")
    first = repository.commit({"cron.yaml": workers(name="cron", replicas=1)})
    (forge.home / "hook").write_text(SECRET)
    leader = cluster.leader()
    key = ("--ssh-key", forge.home / "deploy", "--known-hosts", forge.home / "known_hosts")
    how = ("--interval", "1h", "--hook-secret-file", forge.home / "hook", *key)
    done = leader.cli("source", "add", "cron", "--git", forge.ssh("cron"), *how)
    assert done.code == 0, done.err
    assert leader.cli("sync", "cron", "--wait").code == 0
    second = repository.commit({"cron.yaml": workers(name="cron", replicas=2)})
    assert push(others(cluster, leader)[0], "cron", "wrong") == 403
    assert push(others(cluster, leader)[0], "cron", SECRET) == 200
    assert source_view(leader, "cron")["label"] == second

    back = others(cluster, leader)[0].cli("rollback", "--source", "cron")
    assert back.code == 0, back.err
    assert "until its definition changes in source cron" in back.err
    leader.kill()
    rest = others(cluster, leader)
    cluster.eventually(lambda: cluster.leader(rest).cli("sync", "cron").code == 0, "the new leader has synced")
    held = source_view(cluster.leader(rest), "cron")
    assert (held["standing"], held["label"]) == ("held", first)
    cluster.eventually(lambda: len(cluster.leader(rest).running_tasks("cron_job")) == 1, "exactly one task runs")
    leader.start()
    cluster.until_ready(3)

    third = repository.commit({"cron.yaml": workers(name="cron", replicas=3)})
    assert push(others(cluster, cluster.leader())[0], "cron", SECRET) == 200
    assert source_view(cluster.leader(), "cron")["label"] == third


def push(node: ClusterNode, source: str, secret: str) -> int:
    """Send a GitHub-style push webhook to a node, and return the HTTP status."""
    signature = hmac.new(secret.encode(), b"{}", hashlib.sha256).hexdigest()
    call = (
        "import http.client, sys; c = http.client.HTTPConnection('127.0.0.1', 8000, timeout=60);"
        "c.request('POST', sys.argv[1], b'{}', {'X-Hub-Signature-256': sys.argv[2]}); print(c.getresponse().status)"
    )
    return int(node.host_of.run(sys.executable, "-c", call, f"/hooks/{source}?wait", f"sha256={signature}"))
