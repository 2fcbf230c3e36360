"""Tests of the `stackd cluster` commands: their requests and their output."""

from __future__ import annotations

import io
import json
import stat
import threading
from pathlib import Path

import msgspec
import pytest

from stackd.api.cluster import (
    CLUSTER_INFO,
    QUORUM,
    ROTATE_TOKEN,
    AutolockRequest,
    ChangeCertificatesRequest,
    IssueRestrictedUserRequest,
    QuorumResponse,
    RotateRootRequest,
    UserRequest,
)
from stackd.api.control.applications import APPLICATIONS
from stackd.api.control.cluster_settings import ClusterRequest
from stackd.api.control.service import EventsRequest
from stackd.api.node import (
    JOIN_CLUSTER,
    LEAVE_CLUSTER,
    LOCAL_NODE,
    InitRequest,
    JoinClusterRequest,
    LeaveClusterRequest,
    LocalNodeView,
    UnlockRequest,
)
from stackd.api.rpc.method import Empty
from stackd.api.views import UserView
from stackd.base.errors import Refused, Unavailable
from stackd.cli.wait import poll
from stackd.engine.state.values import UserRole
from tests.support.fakes.cli_runner import CliRunner
from tests.support.fakes.control_service import a_cluster, a_local_node, a_node, a_rotation

JOIN = "stackd cluster join --token STKN-1-worker 10.0.0.1:2377"


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(poll, "POLL_INTERVAL_SECONDS", 0.0)


def test_cluster_init_prints_the_join_command_with_the_first_of_the_manager_ports(stackd: CliRunner) -> None:
    ended = stackd("cluster", "init", "--advertise-addr", "10.0.0.1")
    assert "Cluster initialized: this node (n0de5m1q0x8c2z7b4n6a9s1d3) is now a manager.\n" in ended.out
    assert f"    {JOIN}\n" in ended.out
    assert stackd.control.requests[0] == InitRequest(advertise="10.0.0.1")


def test_cluster_init_explains_that_stacks_have_limited_access_to_host_paths(stackd: CliRunner) -> None:
    assert "deployers" not in stackd("cluster", "init").out
    bound = msgspec.structs.replace(stackd.control.info.cluster, allowed=("/mnt", "/srv"))
    stackd.control.info = msgspec.structs.replace(stackd.control.info, cluster=bound)
    said = stackd("cluster", "init").out
    assert "Host access for stacks from deployers and git sources: /mnt, /srv. Admins have full host access.\n" in said
    assert "`stackd cluster update --allow-add host`" in said


def test_cluster_update_adds_and_removes_allowed_host_paths(stackd: CliRunner) -> None:
    ended = stackd("cluster", "update", "--allow-rm", "host", "--allow-add", "/srv", "--allow-add", "/dev/dri")
    assert "Host access:   everything\n" in ended.out
    assert stackd.control.requests[0] == ClusterRequest(allow=("/srv", "/dev/dri"), disallow=("host",))


def test_cluster_init_accepts_an_external_root_certificate(stackd: CliRunner, tmp_path: Path) -> None:
    (tmp_path / "root.pem").write_bytes(b"root")
    (tmp_path / "root.key").write_bytes(b"key")
    root = ("--ca-cert", str(tmp_path / "root.pem"))
    assert stackd("cluster", "init", *root, "--ca-key", str(tmp_path / "root.key")).code == 0
    assert stackd.control.requests[0] == InitRequest(root=b"root", key=b"key")
    assert stackd("cluster", "init", "--ca-key", str(tmp_path / "root.key")).code == 64


def test_local_only_cluster_commands_reject_a_remote_daemon(stackd: CliRunner) -> None:
    for command in (("init",), ("join", "--token", "T", "10.0.0.1"), ("leave",), ("unlock",)):
        stackd.environment = {"STACKD_CONTEXT": "shop"}
        assert stackd("cluster", *command).code == 64
        stackd.environment = {"STACKD_HOST": "tcp://10.0.0.1"}
        assert stackd("cluster", *command).code == 64
    assert stackd.control.requests == []


def test_cluster_join_prints_progress_and_the_node_role(stackd: CliRunner) -> None:
    stackd.control.local_node = a_local_node("worker")
    ended = stackd("cluster", "join", "--token", "STKN-1-t", "--availability", "drain", "10.0.0.1")
    assert ended.out == "This node (n0de5m1q0x8c2z7b4n6a9s1d3) joined the cluster as a worker.\n"
    assert ended.err == "joining the cluster at 10.0.0.1\nworker: ready\n"
    assert stackd.control.requests[0] == JoinClusterRequest(token="STKN-1-t", manager="10.0.0.1", availability="drain")


def test_cluster_join_prints_the_daemon_progress_and_then_its_error(stackd: CliRunner) -> None:
    states = [a_local_node("idle", doing="asking at 10.0.0.1:2379"), a_local_node("worker", doing="it has a place")]
    seen = threading.Event()

    def local_node(_request: Empty) -> LocalNodeView:
        if states:
            return states.pop(0)
        seen.set()
        return a_local_node("worker")

    def join(_request: JoinClusterRequest) -> LocalNodeView:
        assert seen.wait(10)
        raise Unavailable("daemon.changing", "this node is changing its role")

    stackd.control.handlers |= {LOCAL_NODE: local_node, JOIN_CLUSTER: join}
    ended = stackd("cluster", "join", "--token", "STKN-1-t", "10.0.0.1", "-o", "json")
    assert (ended.code, ended.out) == (1, "")
    assert ended.err.splitlines()[:3] == [
        "joining the cluster at 10.0.0.1",
        "asking at 10.0.0.1:2379",
        "worker: it has a place",
    ]
    assert json.loads(ended.err.splitlines()[-1])["code"] == "daemon.changing"


def test_cluster_join_times_out_while_the_node_is_not_ready(stackd: CliRunner) -> None:
    stackd.control.local_node = a_local_node("worker", message="no manager answers")
    ended = stackd("cluster", "join", "--token", "STKN-1-t", "--timeout", "1ms", "10.0.0.1")
    assert ended.code == 4
    assert "worker: no manager answers\n" in ended.err
    assert "2377-2379/tcp open for this host, and all nodes 2377/udp and 2378/udp" in ended.err


@pytest.mark.parametrize(("port", "ports"), [("", "2377-2379"), (":2379", "2377-2379"), (":4000", "4000-4002")])
def test_cluster_join_that_reaches_no_manager_lists_the_ports(stackd: CliRunner, port: str, ports: str) -> None:
    def join(_request: JoinClusterRequest) -> LocalNodeView:
        raise Unavailable("api.manager.unreachable", "timed out", hint="check the address")

    stackd.control.handlers[JOIN_CLUSTER] = join
    ended = stackd("cluster", "join", "--token", "STKN-1-t", f"10.0.0.1{port}")
    assert f"hint: check the address; the managers need {ports}/tcp open" in ended.err


def test_join_token_prints_the_join_command_or_only_the_token(stackd: CliRunner) -> None:
    assert f"    {JOIN}\n" in stackd("cluster", "join-token", "worker").out
    assert stackd("cluster", "join-token", "-q", "manager").out == "STKN-1-manager\n"
    assert json.loads(stackd("cluster", "join-token", "worker", "-o", "json").out)["token"] == "STKN-1-worker"
    assert ROTATE_TOKEN not in dict(stackd.control.calls)
    assert stackd("cluster", "join-token", "--rotate", "worker").out.startswith("Rotated the worker join token.\n")
    assert ROTATE_TOKEN in dict(stackd.control.calls)


def test_cluster_leave_passes_the_force_flag(stackd: CliRunner) -> None:
    assert stackd("cluster", "leave").out == "Node left the cluster.\n"
    stackd("cluster", "leave", "--force")
    sent = [request for method, request in stackd.control.calls if method is LEAVE_CLUSTER]
    assert sent == [LeaveClusterRequest(), LeaveClusterRequest(force=True)]


def test_cluster_info_shows_the_local_node_and_the_cluster(stackd: CliRunner) -> None:
    page = stackd("cluster", "info").out
    for line in ("This node:       manager", "Leader:          east", "Nodes:           2, 2 ready", "Autolock:        off"):
        assert f"{line}\n" in page
    document = json.loads(stackd("cluster", "info", "-o", "json").out)
    assert (document["kind"], document["node"]["state"], document["cluster"]["leader"]) == ("ClusterInfo", "manager", "east")


def test_cluster_info_on_a_worker_shows_only_the_local_node(stackd: CliRunner) -> None:
    stackd.control.local_node = a_local_node("worker")
    stackd.control.cluster_failure = Refused("daemon.not_a_manager", "this node is a worker")
    ended = stackd("cluster", "info")
    assert ended.code == 0
    assert "Known managers:  10.0.0.1:2377\n" in ended.out
    assert "Leader" not in ended.out


def test_cluster_info_without_a_leader_shows_the_node_and_fails(stackd: CliRunner) -> None:
    stackd.control.cluster_failure = Unavailable("manager.no_leader", "no manager leads at the moment")
    ended = stackd("cluster", "info")
    assert ended.code == 1
    assert ended.out.startswith("This node:       manager\n")
    assert ended.err.startswith("error[manager.no_leader]: no manager leads at the moment\n  hint: if this persists, restore")


@pytest.mark.parametrize("command", [("status", "-o", "json"), ("cluster", "info")], ids=["status", "info"])
@pytest.mark.parametrize(
    ("voters", "unreachable", "fenced", "said"),
    [
        (3, ("b", "c"), ("shop_db",), "reaches 1 of 3 managers, but not b, c; nodes without a leader stop shop_db"),
        (2, ("b",), (), "no quorum: this manager reaches 1 of 2 managers, but not b; tasks keep running"),
        (3, ("b",), ("shop_db",), "an election is in progress"),
    ],
)
def test_missing_leader_is_explained_if_the_quorum_is_lost(
    stackd: CliRunner, command: tuple[str, ...], voters: int, unreachable: tuple[str, ...], fenced: tuple[str, ...], said: str
) -> None:
    def fail(_request: Empty) -> None:
        raise Unavailable("manager.no_leader", "an election is in progress")

    quorum = QuorumResponse(voters=voters, unreachable=unreachable, fenced_services=fenced)
    stackd.control.handlers |= {APPLICATIONS: fail, CLUSTER_INFO: fail, QUORUM: lambda _request: quorum}
    ended = stackd(*command)
    assert ended.code == 1
    assert "manager.no_leader" in ended.err
    assert said in ended.err


def test_cluster_info_exits_with_3_when_access_is_denied(stackd: CliRunner) -> None:
    stackd.control.cluster_failure = Refused("api.access.denied", "ann may not")
    assert stackd("cluster", "info").code == 3


def test_cluster_update_sends_each_setting_in_the_right_request(stackd: CliRunner) -> None:
    pools = ("--default-addr-pool", "10.64.0.0/12", "--default-addr-pool-mask-length", "22")
    ended = stackd("cluster", "update", "--history", "3", *pools, "--cert-expiry", "720h", "--autolock")
    assert stackd.control.requests == [
        ClusterRequest(history=3, address_pools=("10.64.0.0/12",), subnet_bits=22),
        ChangeCertificatesRequest(life_seconds=720 * 3600),
        AutolockRequest(on=True),
        CLUSTER_INFO,
    ]
    assert "stackd-unlock-1-new" in ended.err
    assert "stackd-unlock-1-new" not in ended.out


def test_cluster_update_changes_autolock_only_when_specified(stackd: CliRunner) -> None:
    stackd("cluster", "update", "--rebalance", "1")
    assert stackd.control.requests == [ClusterRequest(rebalance=1), CLUSTER_INFO]
    stackd("cluster", "update", "--no-autolock")
    assert AutolockRequest(on=False) in stackd.control.requests


def test_cluster_unlock_reads_the_key_from_stdin_and_rejects_it_as_an_argument(
    stackd: CliRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("stackd-unlock-1-x\n"))
    assert stackd("cluster", "unlock").out == "Unlocked: this node is a manager.\n"
    assert stackd.control.requests == [UnlockRequest(key="stackd-unlock-1-x")]
    assert stackd("cluster", "unlock", "stackd-unlock-1-x").code == 64


def test_unlock_key_prints_and_rotates_the_key(stackd: CliRunner) -> None:
    assert "error[cli.autolock.off]" in stackd("cluster", "unlock-key").err
    assert not any(isinstance(request, AutolockRequest) for request in stackd.control.requests)
    stackd.control.key = "stackd-unlock-1-old"
    assert stackd("cluster", "unlock-key", "-q").out == "stackd-unlock-1-old\n"
    assert stackd("cluster", "unlock-key", "-q", "--rotate").out == "stackd-unlock-1-new\n"
    assert stackd.control.requests[-1] == AutolockRequest(on=True, rotate=True)


def test_ca_rotate_lists_the_nodes_that_it_is_waiting_for(stackd: CliRunner) -> None:
    stackd.control.node_list = (a_node(),)
    stackd.control.rotations = [a_rotation("n0de5m1q0x8c2z7b4n6a9s1d3", "unknown"), a_rotation(), None]
    ended = stackd("cluster", "ca", "rotate")
    assert ended.out == "Every node uses the new root certificate (r00t).\n"
    assert ended.err == "waiting for 2 nodes: east, unknown\nfinishing\nall nodes use the new root\n"
    assert RotateRootRequest() in stackd.control.requests


def test_ca_rotate_lists_the_users_whose_client_certificates_must_be_reissued(stackd: CliRunner) -> None:
    stackd.control.user_list = [
        UserView(name=name, role=role, created_at=None) for name, role in (("ann", "admin"), ("bob", "viewer"))
    ]
    ended = stackd("cluster", "ca", "rotate", "--detach")
    assert "reissue them for ann (admin), bob (viewer): `stackd user add NAME --role ROLE`" in ended.err


def test_ca_info_shows_the_root_digest_and_pending_nodes(stackd: CliRunner) -> None:
    stackd.control.info = a_cluster(rotation=a_rotation("n0de"))
    page = stackd("cluster", "ca", "info").out
    assert "Root digest:   r00t\n" in page
    assert "Pending:       1 node: n0de\n" in page
    stackd.control.info = a_cluster(root_digest="")
    assert stackd("cluster", "ca", "info").out == "The cluster has no CA.\n"


def test_ca_user_generates_the_key_locally_and_sends_only_a_csr(stackd: CliRunner) -> None:
    ended = stackd("cluster", "ca", "user", "ann", "--role", "deployer", "--expiry", "24h")
    (request,) = stackd.control.requests
    assert isinstance(request, IssueRestrictedUserRequest)
    assert (request.name, request.role, request.life_seconds) == ("ann", UserRole.DEPLOYER, 86400)
    assert request.request.startswith(b"-----BEGIN CERTIFICATE REQUEST-----")
    context = json.loads(ended.out)
    assert (context["kind"], context["name"], context["managers"]) == ("Context", "ann", ["10.0.0.1:2377"])
    assert context["key"].startswith("-----BEGIN PRIVATE KEY-----")


def test_ca_user_writes_the_credentials_file_with_mode_0600_and_never_overwrites(stackd: CliRunner, tmp_path: Path) -> None:
    path = tmp_path / "new" / "ann.json"
    asked = ("cluster", "ca", "user", "ann", "--role", "viewer", "--out", str(path))
    assert stackd(*asked).out == f"{path}\n"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    before = len(stackd.control.requests)
    ended = stackd(*asked)
    assert "error[cli.context.not_written]" in ended.err
    assert len(stackd.control.requests) == before, "no certificate is issued if the context can't be written"


def test_ca_user_docker_certs_issues_no_certificate_if_an_output_file_already_exists(stackd: CliRunner, tmp_path: Path) -> None:
    (tmp_path / "key.pem").touch()
    ended = stackd("cluster", "ca", "user", "ann", "--role", "viewer", "--docker-certs", str(tmp_path))
    assert "error[cli.context.not_written]" in ended.err
    assert not stackd.control.requests


def test_ca_users_lists_users_and_ca_user_rm_revokes_one(stackd: CliRunner) -> None:
    stackd.control.user_list = (UserView(name="ann", role="viewer", created_at="2026-05-01T11:55:00.000Z"),)
    assert stackd("cluster", "ca", "users").out == "NAME   ROLE     CREATED         EXPIRES\nann    viewer   5 minutes ago\n"
    assert stackd("cluster", "ca", "user", "ann", "--rm").out == "ann\n"
    assert stackd.control.requests[-1] == UserRequest(name="ann")
    assert stackd("cluster", "ca", "user", "ann").code == 64
    assert stackd("cluster", "ca", "user", "ann", "--rm", "--role", "viewer").code == 64


def test_cluster_backup_writes_a_private_file_and_never_overwrites(stackd: CliRunner, tmp_path: Path) -> None:
    stackd.control.backup_chunks = (b"one", b"two")
    path = tmp_path / "shop.backup"
    assert stackd("cluster", "backup", str(path)).out == f"{path} (6B)\n"
    assert path.read_bytes() == b"onetwo"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert "error[raft.backup.exists]" in stackd("cluster", "backup", str(path)).err


def test_cluster_force_new_requires_confirmation(stackd: CliRunner, tmp_path: Path) -> None:
    ended = stackd("cluster", "force-new", "--data-dir", str(tmp_path))
    assert ended.code == 3
    assert "error[cli.confirm]" in ended.err
    assert list(tmp_path.iterdir()) == []


def test_events_audit_flag_is_sent_to_the_daemon(stackd: CliRunner) -> None:
    stackd("events", "--audit")
    assert stackd.control.requests == [EventsRequest(audit=True)]


def test_every_cluster_subcommand_has_an_example_in_its_help(stackd: CliRunner) -> None:
    listed = stackd("cluster", "--help").out.partition("Commands:\n")[2].partition("\n\n")[0]
    names = [line.split()[0] for line in listed.splitlines() if line[2] != " "]
    assert {"init", "join", "join-token", "leave", "unlock", "unlock-key", "backup", "restore", "force-new"} <= set(names)
    for name in names:
        assert "Example" in stackd("cluster", name, "--help").out
