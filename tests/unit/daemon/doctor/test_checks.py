"""Tests of the doctor's findings for simulated hosts."""

from __future__ import annotations

import os
from dataclasses import replace

import pytest

from stackd import __version__
from stackd.agent.executor.monitor.identity import process_identity
from stackd.agent.executor.task_dir import TaskDirectory, TaskRecord
from stackd.daemon.doctor.checks import GIGABYTE, format_finding, run_checks, startup_findings
from stackd.daemon.doctor.facts import DiskCapacity, DockerState, HostFacts, PortConflict, PortMode, RequiredPort
from stackd.daemon.doctor.finding import Finding, Level
from stackd.daemon.doctor.process_probes import find_old_monitors
from stackd.net.firewall.commands import UFW, Firewall

SERVER = HostFacts(
    root=True,
    kernel="6.1.0-18-amd64",
    engine=DockerState.ANSWERS,
    engine_address="unix:///var/run/docker.sock",
    engine_version="20.10.24",
    disk_bytes=DiskCapacity(80 * GIGABYTE, 100 * GIGABYTE),
    inodes=DiskCapacity(5_000_000, 6_000_000),
    open_files=1_048_576,
    processes=127_000,
    git="git version 2.39.2",
    ports_checked=3,
    version="0.1.0",
)
"""A Debian server with all dependencies installed."""

BARE = replace(
    SERVER,
    engine=DockerState.NONE,
    engine_version="",
    port_mode=PortMode.RELAY,
    port_reason="no nft",
    has_nftables=False,
    git="",
)
"""A fresh Debian installation, without Docker, nftables or git."""


def found(facts: HostFacts, name: str) -> Finding:
    (one,) = (finding for finding in run_checks(facts) if finding.name == name)
    return one


def test_doctor_reports_only_ok_for_a_fully_equipped_host() -> None:
    assert {finding.level for finding in run_checks(SERVER)} == {Level.OK}
    assert startup_findings(run_checks(SERVER)) == ()


def test_doctor_lists_the_packages_to_install_on_a_bare_host() -> None:
    assert {finding.level for finding in run_checks(BARE)} == {Level.OK, Level.WARNING}
    assert [format_finding(one) for one in startup_findings(run_checks(BARE))] == [
        "Docker Engine not found: tasks run as host processes; to run an image, set `x-stackd: {executor: container}` "
        "(fix: apt-get update && apt-get install docker.io)"
    ]
    assert found(BARE, "publishing").remedy.endswith("apt-get install nftables")
    assert found(BARE, "git").remedy.endswith("apt-get install git")


def test_doctor_reports_network_faults_and_how_they_are_repaired() -> None:
    assert [one.name for one in run_checks(SERVER)].count("networks") == 0
    assert found(replace(SERVER, interfaces=3), "networks").level is Level.OK
    hurt = replace(SERVER, interfaces=3, network_faults=("eth1 of shop_web.1.x lacks 10.0.16.5/20",))
    assert (found(hurt, "networks").level, found(hurt, "networks").remedy) == (Level.WARNING, "start the daemon")
    assert found(replace(hurt, daemon_version="0.1.0"), "networks").message.endswith(
        "the daemon will repair this within seconds"
    )


def test_doctor_reports_which_networks_containers_use() -> None:
    assert "entrypoint" in found(SERVER, "containers").message
    podman = replace(SERVER, engine_networks="the engine is Podman", engine_networks_fix="use Docker")
    finding = found(podman, "networks")
    assert (finding.level, finding.remedy) == (Level.WARNING, "use Docker")
    assert finding.message.endswith("without virtual IPs or networks between nodes: the engine is Podman")
    assert "containers" not in {one.name for facts in (podman, BARE) for one in run_checks(facts)}


def test_doctor_gives_generic_install_advice_on_other_distributions() -> None:
    facts = replace(BARE, is_debian=False, system="Alpine Linux v3.20")
    assert found(facts, "git").remedy == "install git with the package manager of Alpine Linux v3.20"


def test_doctor_suggests_sudo_commands_to_a_non_root_user() -> None:
    facts = replace(BARE, root=False, port_mode=PortMode.DIRECT, images_error="the kernel forbids it")
    assert found(facts, "git").remedy == "sudo apt-get update && sudo apt-get install git"
    assert "not running as root, so tasks run as plain processes" in found(facts, "kernel").message
    assert "cannot use images: the kernel forbids it" in found(facts, "docker").message


@pytest.mark.parametrize(
    ("engine", "executor", "level", "remedy"),
    [
        (DockerState.DENIED, "", Level.WARNING, "usermod -aG docker"),
        (DockerState.SILENT, "", Level.WARNING, "systemctl restart docker"),
        (DockerState.SILENT, "docker", Level.PROBLEM, "systemctl restart docker"),
        (DockerState.NONE, "docker", Level.PROBLEM, "apt-get install docker.io"),
        (DockerState.NONE, "process", Level.WARNING, "apt-get install docker.io"),
    ],
)
def test_doctor_treats_unavailable_docker_as_a_problem_only_if_the_node_runs_tasks_with_it(
    engine: DockerState, executor: str, level: Level, remedy: str
) -> None:
    docker = found(replace(SERVER, engine=engine, executor=executor), "docker")
    assert (docker.level, remedy in docker.remedy, docker.matters) == (level, True, True)


def test_doctor_reports_that_a_node_runs_tasks_without_docker_even_if_docker_is_running() -> None:
    facts = replace(SERVER, executor="process", port_mode=PortMode.RELAY, port_reason="no nft")
    assert "this node was set up to run tasks as processes" in found(facts, "docker").message
    assert found(facts, "publishing").level is Level.WARNING


def test_doctor_suggests_privileged_mode_to_root_in_a_container() -> None:
    facts = replace(BARE, confined=True, port_mode=PortMode.DIRECT)
    assert found(facts, "kernel").remedy == "start the container with --privileged"


def test_doctor_reports_a_kernel_without_bridges_as_a_problem_for_tasks_run_without_docker() -> None:
    facts = replace(BARE, isolation="operation not supported")
    kernel = found(facts, "kernel")
    assert (kernel.level, "operation not supported" in kernel.message) == (Level.PROBLEM, True)
    assert found(replace(SERVER, isolation="operation not supported"), "kernel").level is Level.OK


@pytest.mark.parametrize(
    ("groups", "unlimited", "level", "words"),
    [
        (2, (), Level.OK, "v2 limits memory"),
        (1, ("memory",), Level.WARNING, "cannot limit memory"),
        (0, (), Level.WARNING, "no writable cgroups"),
    ],
)
def test_doctor_names_the_resource_limits_that_cannot_be_enforced(
    groups: int, unlimited: tuple[str, ...], level: Level, words: str
) -> None:
    limits = found(replace(BARE, cgroup_version=groups, unlimited=unlimited), "limits")
    assert (limits.level, words in limits.message) == (level, True)


@pytest.mark.parametrize(
    ("unlimited", "level", "words"),
    [
        (("memory",), Level.WARNING, "Docker cannot limit memory: tasks run without such limits"),
        (("cpus", "pids"), Level.WARNING, "tasks with a cpus limit are rejected"),
        (("memswap_limit",), Level.OK, "no kernel support for memswap_limit"),
        (None, Level.OK, "not checked"),
    ],
)
def test_doctor_says_what_docker_does_with_limits_that_it_cannot_enforce(unlimited, level, words) -> None:
    limits = found(replace(SERVER, cgroup_version=0, unlimited=unlimited), "limits")
    assert (limits.level, words in limits.message) == (level, True)


def test_doctor_suggests_no_package_if_the_kernel_rejects_nftables_rules() -> None:
    publishing = found(replace(BARE, has_nftables=True, port_reason="the kernel refuses rules"), "publishing")
    assert (publishing.level, publishing.remedy) == (Level.WARNING, "")


def test_published_port_used_by_another_program_is_a_problem() -> None:
    taken = PortConflict(RequiredPort(8080, "tcp", "hello_web"), "nginx, process 77")
    ports = found(replace(SERVER, taken_ports=(taken,)), "ports")
    assert ports.level is Level.PROBLEM
    assert ports.message == "port 8080/tcp, published by hello_web, is already in use by nginx, process 77"


def test_doctor_only_warns_if_another_program_uses_a_manager_port() -> None:
    taken = PortConflict(RequiredPort(2377, "tcp", "", "manager API for nodes and users"))
    ports = found(replace(SERVER, taken_ports=(taken,)), "ports")
    assert (ports.level, ports.message) == (Level.WARNING, "port 2377/tcp (manager API for nodes and users) is already in use")


@pytest.mark.parametrize(("synchronized", "level"), [(True, Level.OK), (None, Level.OK), (False, Level.WARNING)])
def test_unsynchronized_clock_is_a_warning(synchronized: bool | None, level: Level) -> None:
    assert found(replace(SERVER, clock_synchronized=synchronized), "clock").level is level


@pytest.mark.parametrize(
    ("disk_bytes", "inodes", "level"),
    [
        (DiskCapacity(GIGABYTE, 100 * GIGABYTE), DiskCapacity(0, 0), Level.WARNING),
        (DiskCapacity(GIGABYTE // 100, 100 * GIGABYTE), DiskCapacity(0, 0), Level.PROBLEM),
        (DiskCapacity(80 * GIGABYTE, 100 * GIGABYTE), DiskCapacity(10, 6_000_000), Level.PROBLEM),
        (DiskCapacity(80 * GIGABYTE, 100 * GIGABYTE), DiskCapacity(0, 0), Level.OK),
    ],
)
def test_disk_check_considers_both_free_bytes_and_inodes(disk_bytes: DiskCapacity, inodes: DiskCapacity, level: Level) -> None:
    assert found(replace(SERVER, disk_bytes=disk_bytes, inodes=inodes), "disk").level is level


def test_unwritable_data_directory_is_a_problem() -> None:
    assert found(replace(SERVER, writable=False), "disk").level is Level.PROBLEM


def test_low_file_and_process_limits_are_warnings_and_unlimited_is_ok() -> None:
    low = replace(SERVER, open_files=1024, processes=200)
    assert {found(low, name).level for name in ("files", "processes")} == {Level.WARNING}
    none = replace(SERVER, open_files=-1, processes=-1)
    assert {found(none, name).level for name in ("files", "processes")} == {Level.OK}


def test_daemon_version_mismatch_is_a_warning() -> None:
    assert found(replace(SERVER, daemon_version="0.0.9"), "daemon").level is Level.WARNING
    assert found(replace(SERVER, daemon_version="0.1.0"), "daemon").level is Level.OK


def test_outdated_git_is_a_warning_with_an_upgrade_hint() -> None:
    git = found(replace(SERVER, git="git version 2.11.0"), "git")
    assert (git.level, git.remedy.startswith("install git 2.")) == (Level.WARNING, True)


def test_host_checks_at_first_start_list_problems_before_warnings() -> None:
    facts = replace(BARE, writable=False)
    assert [one.name for one in startup_findings(run_checks(facts))] == ["disk", "docker"]


def test_firewall_advice_names_the_data_path_port_of_the_cluster() -> None:
    usual = replace(SERVER, firewall=Firewall(UFW))
    assert "port 2377:2378 proto udp" in found(usual, "firewall").remedy
    advice = found(replace(usual, vxlan_port=7789), "firewall")
    assert "7789/udp, 2378/udp" in advice.message
    assert all(f"port {port} proto udp" in advice.remedy for port in (7789, 2378))


def test_missing_apparmor_parser_is_a_warning_unless_docker_runs_the_containers() -> None:
    obstacle = "apparmor_parser is not installed"
    finding = found(replace(BARE, apparmor_obstacle=obstacle), "apparmor")
    assert (finding.level, finding.remedy) == (Level.WARNING, "apt-get update && apt-get install apparmor")
    assert "apparmor" not in [one.name for one in run_checks(replace(SERVER, apparmor_obstacle=obstacle))]


@pytest.mark.parametrize(
    ("version", "has_lua", "level", "text"),
    [
        ((2, 6, 0), True, Level.OK, "2.6.0"),
        ((2, 4, 24), True, Level.WARNING, "2.4.24 is too old"),
        ((3, 0, 11), False, Level.WARNING, "lacks Lua"),
        ((), False, Level.WARNING, "reports no version"),
    ],
)
def test_doctor_checks_the_version_and_features_of_haproxy(version, has_lua, level, text) -> None:
    finding = found(replace(SERVER, haproxy="/usr/sbin/haproxy", haproxy_version=version, haproxy_has_lua=has_lua), "haproxy")
    assert (finding.level, text in finding.message) == (level, True)


def test_doctor_names_the_running_tasks_that_another_version_has_started(tmp_path) -> None:
    for name, version, runs in (("old", "", True), ("new", __version__, True), ("ended", "", False)):
        (directory := TaskDirectory(tmp_path / "process/tasks" / name)).make()
        directory.write_record(TaskRecord(name=f"shop_{name}.1", stack="shop", service=f"shop_{name}", version=version))
        (directory.path / "monitor").write_text(process_identity(os.getpid()) * runs)
    finding = found(replace(SERVER, old_monitors=find_old_monitors(tmp_path)), "monitors")
    assert (finding.message.rpartition(": ")[2], finding.remedy) == ("shop_old.1", "stackd restart shop_old")


def test_doctor_says_what_ipv6_cannot_do_and_warns_if_the_host_has_nothing_else() -> None:
    assert "IPv6" not in {finding.name for finding in run_checks(SERVER)}
    both = replace(SERVER, has_ipv6=True)
    assert found(both, "IPv6").level is Level.OK
    assert "routing mesh carries only IPv4" in found(both, "IPv6").message
    assert "[::]:8080:80" in found(replace(both, executor="process"), "IPv6").message
    (warning,) = startup_findings(run_checks(replace(both, has_ipv4=False)))
    assert "they have no internet" in warning.message
