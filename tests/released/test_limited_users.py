"""A manager of an earlier release neither issues a limited token, nor takes one for an unlimited token."""

from __future__ import annotations

import json
import subprocess

import msgspec
import pytest

from stackd.api.transport.contexts import Context, encode_token
from stackd.base.time import DAY
from stackd.daemon.clock import SystemClock
from stackd.engine.state.values import UserRole
from stackd.security.authority import CertificateAuthority
from stackd.security.identity import NodeKey, UserIdentity, read_certificate
from tests.released.life import run
from tests.released.releases import RELEASES, Release, recorded_level
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import STACKD, WAIT_SECONDS

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "git"), pytest.mark.timeout(400)]

LIMITED_USERS_LEVEL = 6


@pytest.mark.parametrize("release", [one for one in RELEASES if recorded_level(one) < LIMITED_USERS_LEVEL], indirect=True)
def test_older_manager_refuses_to_issue_or_accept_the_certificate_of_a_limited_user(release: Release) -> None:
    now = SystemClock().now()
    authority = CertificateAuthority.create(now)
    with cluster_of(1, started=False) as cluster:
        node = cluster[0]
        node.program = release.program
        cluster.start()
        (node.home / "root.pem").write_bytes(authority.root.pem)
        (node.home / "root.key").write_bytes(authority.key_pem())
        root = ("--ca-cert", node.home / "root.pem", "--ca-key", node.home / "root.key")
        run(node, "cluster", "init", "--listen-addr", node.address, "--advertise-addr", node.address, *root)
        issued = msgspec.convert(json.loads(run(node, "cluster", "ca", "user", "ci", "--role", "deployer")), Context)
        cluster_id = read_certificate(issued.certificate.encode()).identity.cluster

        def lists_stacks(*, is_limited: bool) -> bool:
            key, identity = NodeKey.create(), UserIdentity("ci", UserRole.DEPLOYER, cluster_id, 1, is_limited)
            certificate = authority.issue(key.request(), identity, now, DAY).decode()
            token = encode_token(msgspec.structs.replace(issued, certificate=certificate, key=key.pem().decode()))
            command = [*node.host_of.enter, *STACKD, "stack", "ls", "--context", token]
            return subprocess.run(command, capture_output=True, timeout=WAIT_SECONDS, check=False).returncode == 0

        assert (lists_stacks(is_limited=False), lists_stacks(is_limited=True)) == (True, False)
        node.program = STACKD
        refused = node.cli("cluster", "ca", "user", "new", "--role", "deployer", "--stacks", "shop", "--token")
        assert (refused.out, refused.err.startswith("error[cluster.upgrading]")) == ("", True), refused.err
