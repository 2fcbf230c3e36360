"""Three years of real daemons under a two-year root. The daemons restart with libfaketime at each visit of their owner."""

import re
import shlex
import shutil
import subprocess

import pytest

from stackd.engine.state.values import Role
from tests.support.builders.idle_stack import SLEEPERS, deploy, running
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import STACKD
from tests.support.needs import FAKETIME

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "faketime"), pytest.mark.timeout(900)]

SLEEP = "import select, time; time.sleep = lambda seconds: select.select([], [], [], seconds) and None"
"""Replaces `time.sleep`, which libfaketime 0.9.10 breaks."""


def stackd(node, *arguments):
    done = node.cli(*arguments)
    assert done.code == 0, done.err
    return done


def form(cluster, managers):
    first, *others = cluster.nodes
    openssl = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=company -days 730 -keyout key -out root"
    )
    subprocess.run(openssl.split(), cwd=first.home, check=True, capture_output=True)
    root = "--ca-cert", first.home / "root", "--ca-key", first.home / "key"
    stackd(first, "cluster", "init", "--advertise-addr", first.address, *root)
    stackd(first, "cluster", "update", "--allow-add", "host")
    for number, node in enumerate(others, 1):
        node.join(cluster.token(Role.MANAGER if number < managers else Role.WORKER), first.join_address)
    cluster.until_ready(managers)


def stop_until(cluster, day):
    for node in cluster.nodes:
        if node.is_running:
            node.stop()
        (node.home / "sitecustomize.py").write_text(SLEEP)
        only_wall_clock = "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0", "NO_FAKE_STAT=1"
        node.program = (
            "env",
            f"PYTHONPATH={node.home}",
            f"LD_PRELOAD={FAKETIME}",
            f"FAKETIME=+{day}d",
            *only_wall_clock,
            *STACKD,
        )


def issue_token(node, name="ci"):
    return stackd(node, "cluster", "ca", "user", name, "--role", "deployer", "--token").out.strip()


def announced(node):
    """Return the arguments of the first command in each hint about a certificate, by subject."""
    problems = (one for one in node.status().problems if one.kind == "certificate")
    return {one.subject: shlex.split(re.search("`stackd (.*?)`", one.next)[1]) for one in problems}


def deploy_and_roll_back(node, token):
    before = running(node)
    stackd(node, "apply", "-f", node.write("stack.yaml", SLEEPERS.replace("1000", "2000")), "--yes", "--context", token)
    updated = running(node)
    stackd(node, "rollback", "shop", "--yes", "--context", token)
    assert len(before | updated | running(node)) == 12


def test_an_owner_who_only_follows_the_announcements_is_never_locked_out():
    with cluster_of(2) as cluster:
        form(cluster, 1)
        deploy(manager := cluster[0])
        token = issue_token(manager)
        for day, due in (340, {"user ci"}), (680, {"user ci", "root certificate"}), (1020, {"user ci"}), (1095, set()):
            stop_until(cluster, day)
            cluster.start()
            cluster.until_ready(1)
            hints = announced(manager)
            assert hints.keys() == due
            assert ("user ci expires on" in stackd(manager, "service", "ls", "--context", token).err) == bool(due)
            if "root certificate" in hints:
                stackd(manager, *hints["root certificate"])
            if "user ci" in hints:
                token = stackd(manager, *hints["user ci"], "--token").out.strip()
            assert not announced(manager)
        deploy_and_roll_back(manager, token)


def test_a_cluster_whose_root_has_expired_is_recovered_and_a_removed_node_stays_out():
    with cluster_of(4) as cluster:
        form(cluster, 2)
        first, second, worker, removed = cluster.nodes
        removed.stop()
        stackd(first, "node", "rm", "--force", removed.name)
        deploy(first)
        old_token = stackd(first, "cluster", "ca", "user", "ci", "--role", "admin", "--expiry", "40000h", "--token").out.strip()
        stop_until(cluster, 729)
        assert "cluster.root.valid" in first.cli("cluster", "ca", "recover").err

        stop_until(cluster, 1095)
        assert "stackd cluster ca recover" in first.start().cli("service", "ls").err
        first.stop()
        for node in first, second:
            stackd(node, "cluster", "ca", "recover")
        for node in worker, removed:
            shutil.copy(first.data / "tls/roots.pem", node.data / "tls")
        cluster.start()
        cluster.eventually(lambda: "is not a node of this cluster" in removed.log.read_text(), "the removed node is refused")
        cluster.eventually(lambda: not any(node.waiting_for for node in (first, second, worker)), "the others are back")
        assert "cli.context.expired" in first.cli("service", "ls", "--context", old_token).err
        stackd(first, *announced(first)["root certificate"])
        cluster.eventually(lambda: len(running(first)) == 4, "the stack runs")
        deploy_and_roll_back(first, issue_token(first))
        assert not announced(first)


def test_a_backup_whose_root_has_expired_is_restored():
    with cluster_of(1) as cluster:
        form(cluster, 1)
        (node,) = cluster.nodes
        former, backup = node.id, node.home / "state.backup"
        issue_token(node)
        stackd(node, "cluster", "backup", backup)
        stop_until(cluster, 1095)
        shutil.rmtree(node.data)
        restored = stackd(node, "cluster", "restore", backup, "--executor", "process", "--advertise-addr", node.address)
        assert "stackd cluster ca rotate" in restored.out
        node.start()
        cluster.eventually(lambda: node.cli("node", "rm", "--force", former).code == 0, "the former manager is removed")
        stackd(node, *announced(node)["root certificate"])
        token = stackd(node, *announced(node)["user ci"], "--token").out.strip()
        stackd(node, "service", "ls", "--context", token)
