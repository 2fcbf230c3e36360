"""Tests the decisions of `stackd node add`. tests/integration/launch/test_node_add.py has real servers and firewalls."""

import hashlib
import json
from subprocess import CompletedProcess

import msgspec
import pytest
from msgspec.structs import replace

from stackd import __version__
from stackd.api.cluster import JOIN_TOKEN, UPDATE_NODE, JoinTokenResponse
from stackd.api.control.new_hosts import PROBE_HOST, SentProbes
from stackd.cli.commands.cluster.node_add.on_server import HostReport
from stackd.cli.commands.cluster.node_add.rules import describe_quorum, is_behind_nat
from stackd.net.firewall.commands import UFW, Firewall
from tests.support.fakes.control_service import a_node

TOKEN = "STKN-1-secret"
EAST = a_node(version="2.0.0", manager_address="10.0.0.1:2377", traffic_address="10.0.0.1")
WEST = a_node(id="w", hostname="west", version="2.0.0", manager_address="10.0.0.2:2377", manager_status="reachable")
PROBE = (EAST.id, (2377, "udp"))
ADD = ("node", "add", "root@west", "--manager", "--entry")


class Host:
    """Takes the place of the ssh connection to a server whose daemon isn't running."""

    def __init__(self, control):
        self.control = control
        self.settings = {"user": "root"}
        self.version = "2.0.2"
        self.has_docker = True
        self.has_stackd = True
        self.report = HostReport(hostname="west", address="10.0.0.2")
        self.changes = []
        self.installed = None

    def run(self, *command, stdin=""):
        assert TOKEN not in " ".join(command)
        printed = {}
        match command:
            case ("sh", "-s"):
                facts = {"distribution": "debian", "release": 12, "architecture": "amd64", "has_systemd": "true"}
                facts |= {"has_stackd": int(self.has_stackd), "has_docker": int(self.has_docker)}
                return CompletedProcess(command, 0, "".join(f"stackd:{name}={facts[name]}\n" for name in facts), "")
            case ("ss", *_, ports):
                is_taken = int(ports.rpartition(":")[2]) in self.report.taken_web_ports
                return CompletedProcess(command, 0, "LISTEN" if is_taken else "", "")
            case ("docker", *_):
                return CompletedProcess(command, int(not self.has_docker), "Docker version 20.10", "")
            case (_, "cluster", "info", *_) if not self.changes:
                return CompletedProcess(command, 1, "", "error[api.no_daemon]")
            case (_, "cluster", "info", *_):
                printed = {"node": {"state": "idle", "cluster": ""}}
            case (_, "version", *_):
                printed = {"version": self.version, "daemon": {"version": self.version}}
            case (_, "node", "examine", *_):
                printed = msgspec.to_builtins(self.report)
            case (_, "cluster", "join", *_):
                self.changes.append(f"join {stdin}")
                self.become(WEST)
                printed = {"node_id": WEST.id, "problems": []}
            case _:
                self.changes.append(" ".join(command))
        return CompletedProcess(command, 0, json.dumps(printed, indent=2), "")

    def follow(self, *command, **_):
        action, digest, _, docker = command[-4:]
        self.installed = (action, digest, docker)
        return 0, []

    def become(self, node):
        self.control.node_list = (EAST, node)
        self.report = replace(self.report, cluster=self.control.info.cluster.id, node_id=node.id)

    def update(self, request):
        self.changes.append(f"label {list(request.labels.values())}")
        self.become(replace(WEST, labels=request.labels))
        return WEST

    def close(self):
        pass


@pytest.fixture
def host(stackd, monkeypatch):
    monkeypatch.setattr("stackd.cli.servers.payload._assemble", lambda _: b"package")
    host = Host(stackd.control)
    stackd.control.node_list = (EAST,)
    stackd.control.handlers[JOIN_TOKEN] = lambda _: JoinTokenResponse(token=TOKEN, addresses=())
    stackd.control.handlers[PROBE_HOST] = lambda _: SentProbes(items=(PROBE,))
    stackd.control.handlers[UPDATE_NODE] = host.update
    monkeypatch.setattr("stackd.cli.servers.server.SshConnection", lambda *_: host)
    return host


def test_new_server_is_started_and_joined_once_and_keeps_its_roles(stackd, host):
    done = stackd(*ADD)
    assert "west is now a manager and an entry node" in done.out
    assert "warning" not in done.err
    host.report = replace(host.report, taken_web_ports=(80, 443))
    for command in (ADD, ADD[:3]):
        assert "west is already a manager and an entry node" in stackd(*command).out
    assert host.changes == ["stackd service-unit install", f"join {TOKEN}", "label ['on']"]


def test_interrupted_command_continues_after_the_join(stackd, host):
    host.become(WEST)
    assert stackd(*ADD).code == 0
    assert host.changes == ["stackd service-unit install", "label ['on']"]


@pytest.mark.parametrize(
    ("found", "said"),
    [
        ({"cluster": "other"}, "belongs to another cluster"),
        ({"hostname": "east"}, "already has a node named east"),
        ({"has_haproxy": False}, "needs HAProxy"),
        ({"taken_web_ports": (80,)}, "needs port 80"),
        ({"unreached": ("10.0.0.1:2379",)}, "ufw allow from 10.0.0.2 to any port 2377:2379 proto tcp"),
        ({"missed": (PROBE,), "firewall": Firewall(UFW)}, "ufw allow from 10.0.0.1 to any port 2377 proto udp"),
        ({"missed": (PROBE,)}, "--advertise-addr"),
    ],
)
def test_failed_check_changes_nothing(stackd, host, found, said):
    host.report = replace(host.report, **found)
    assert said in stackd(*ADD).err
    assert host.changes == []


@pytest.mark.parametrize(("fact", "value", "said"), [("version", "1.4.9", "has stackd 1.4.9"), ("has_docker", False, "Docker")])
def test_server_without_the_programs_of_the_nodes_is_refused(stackd, host, fact, value, said):
    setattr(host, fact, value)
    assert said in stackd(*ADD).err
    assert host.changes == []


@pytest.mark.parametrize(("executor", "docker"), [("docker", "yes"), ("process", "no")])
def test_bare_server_gets_docker_only_if_all_nodes_have_it(stackd, host, executor, docker):
    stackd.control.node_list = (replace(EAST, version=__version__, executors=(executor,)),)
    host.has_stackd = host.has_docker = False
    assert "--install" in stackd(*ADD).err
    assert host.installed is None
    stackd(*ADD, "--install")
    assert host.installed == ("install", hashlib.sha256(b"package").hexdigest(), docker)


@pytest.mark.parametrize(("version", "said"), [("2.0.0", "stackd node upgrade"), ("99.0.0", "on this computer")])
def test_no_release_is_installed_that_the_managers_do_not_run(stackd, host, version, said):
    stackd.control.node_list = (replace(EAST, version=version),)
    host.has_stackd = False
    assert said in " ".join(stackd(*ADD, "--install").err.split())
    assert host.installed is None


def test_removed_node_must_leave_first(stackd, host):
    host.become(WEST)
    stackd.control.node_list = (EAST,)
    assert "was removed from this cluster" in stackd(*ADD).err
    assert host.changes == []


def test_newer_release_only_warns(stackd, host):
    host.version = "2.10.0"
    done = stackd(*ADD)
    assert done.code == 0
    assert "warning: the server has stackd 2.10.0" in done.err


def test_port_check_can_be_skipped(stackd, host):
    host.report = replace(host.report, missed=(PROBE,))
    assert stackd(*ADD, "--no-port-check").code == 0


@pytest.mark.parametrize(("managers", "said"), [(2, "no safer than one"), (3, "1 may fail"), (4, "than with 3"), (5, "2 may")])
def test_quorum_is_explained(managers, said):
    assert said in describe_quorum(managers)


def test_only_a_private_address_with_a_public_manager_means_nat():
    assert is_behind_nat("10.0.0.2", "11.0.0.1")
    assert not is_behind_nat("10.0.0.2", "10.0.0.1")
    assert not is_behind_nat("11.0.0.2", "11.0.0.1")
    assert not is_behind_nat("10.0.0.2", "east.example.org")


def test_a_busy_web_port_stops_an_entry_node_before_the_installation(stackd, host):
    stackd.control.node_list = (replace(EAST, version=__version__),)
    host.has_stackd = False
    host.report = replace(host.report, taken_web_ports=(80,))
    assert "needs port 80" in stackd(*ADD, "--install").err
    assert host.installed is None
