"""What the doctor says of hosts that nobody has here."""

from __future__ import annotations

from dataclasses import replace

import pytest

from stackd.daemon.doctor.checks import GIGABYTE, Finding, Level, complaints, examine, in_words
from stackd.daemon.doctor.facts import Engine, HostFacts, PortWay, Room, TakenPort, WantedPort

SERVER = HostFacts(
    root=True,
    kernel="6.1.0-18-amd64",
    engine=Engine.ANSWERS,
    engine_address="unix:///var/run/docker.sock",
    engine_version="20.10.24",
    disk_bytes=Room(80 * GIGABYTE, 100 * GIGABYTE),
    inodes=Room(5_000_000, 6_000_000),
    open_files=1_048_576,
    processes=127_000,
    git="git version 2.39.2",
    ports_seen=3,
    version="0.1.0",
)
"""A Debian server that has everything."""

BARE = replace(
    SERVER, engine=Engine.NONE, engine_version="", port_way=PortWay.RELAY, port_reason="no nft", has_nftables=False, git=""
)
"""The same as its installer leaves it."""


def found(facts: HostFacts, name: str) -> Finding:
    (one,) = (finding for finding in examine(facts) if finding.name == name)
    return one


def test_a_host_that_has_everything_is_ok_throughout() -> None:
    assert {finding.level for finding in examine(SERVER)} == {Level.OK}
    assert complaints(examine(SERVER)) == ()


def test_a_bare_host_runs_tasks_without_an_engine_and_is_told_what_to_install() -> None:
    assert {finding.level for finding in examine(BARE)} == {Level.OK, Level.WARNING}
    assert [in_words(one) for one in complaints(examine(BARE))] == [
        "there is no Docker engine: tasks run as processes of this host, and images with `x-stackd: {executor: container}` "
        "(mend it: apt-get update && apt-get install docker.io)"
    ]
    assert found(BARE, "publishing").remedy.endswith("apt-get install nftables")
    assert found(BARE, "git").remedy.endswith("apt-get install git")


def test_what_networks_lack_is_told_and_who_mends_it() -> None:
    assert [one.name for one in examine(SERVER)].count("networks") == 0
    assert found(replace(SERVER, interfaces=3), "networks").level is Level.OK
    hurt = replace(SERVER, interfaces=3, network_faults=("eth1 of shop_web.1.x lacks 10.0.16.5/20",))
    assert (found(hurt, "networks").level, found(hurt, "networks").remedy) == (Level.WARNING, "start the daemon")
    assert found(replace(hurt, daemon_version="0.1.0"), "networks").message.endswith("the daemon mends it within seconds")


def test_it_is_told_how_containers_get_their_networks() -> None:
    assert "entrypoint" in found(SERVER, "containers").message
    podman = replace(SERVER, engine_networks="the engine is Podman")
    assert found(podman, "networks").message == "those of Docker: the engine is Podman"
    assert "containers" not in {one.name for facts in (podman, BARE) for one in examine(facts)}


def test_packages_are_named_in_words_where_the_system_is_not_debian() -> None:
    facts = replace(BARE, is_debian=False, system="Alpine Linux v3.20")
    assert found(facts, "git").remedy == "install git, as Alpine Linux v3.20 does it"


def test_a_user_gets_commands_that_a_user_can_type() -> None:
    facts = replace(BARE, root=False, port_way=PortWay.DIRECT, images_trouble="the kernel forbids it")
    assert found(facts, "git").remedy == "sudo apt-get update && sudo apt-get install git"
    assert "without root tasks are plain processes" in found(facts, "kernel").message
    assert "without images: the kernel forbids it" in found(facts, "docker").message


@pytest.mark.parametrize(
    ("engine", "executor", "level", "remedy"),
    [
        (Engine.DENIED, "", Level.WARNING, "usermod -aG docker"),
        (Engine.SILENT, "", Level.WARNING, "systemctl restart docker"),
        (Engine.SILENT, "docker", Level.PROBLEM, "systemctl restart docker"),
        (Engine.NONE, "docker", Level.PROBLEM, "apt-get install docker.io"),
        (Engine.NONE, "process", Level.WARNING, "apt-get install docker.io"),
    ],
)
def test_an_engine_that_is_away_is_a_problem_only_for_a_node_that_needs_it(
    engine: Engine, executor: str, level: Level, remedy: str
) -> None:
    docker = found(replace(SERVER, engine=engine, executor=executor), "docker")
    assert (docker.level, remedy in docker.remedy, docker.matters) == (level, True, True)


def test_a_node_of_processes_stays_one_though_an_engine_answers() -> None:
    facts = replace(SERVER, executor="process", port_way=PortWay.RELAY, port_reason="no nft")
    assert "this node runs processes" in found(facts, "docker").message
    assert found(facts, "publishing").level is Level.WARNING


def test_root_in_a_container_is_told_that_it_is_confined() -> None:
    facts = replace(BARE, confined=True, port_way=PortWay.DIRECT)
    assert found(facts, "kernel").remedy == "start the container with --privileged"


def test_a_kernel_without_bridges_runs_no_isolated_task() -> None:
    facts = replace(BARE, isolation="operation not supported")
    kernel = found(facts, "kernel")
    assert (kernel.level, "operation not supported" in kernel.message) == (Level.PROBLEM, True)
    assert found(replace(SERVER, isolation="operation not supported"), "kernel").level is Level.OK


@pytest.mark.parametrize(
    ("groups", "unlimited", "level", "words"),
    [
        (2, (), Level.OK, "version 2 limit memory"),
        (1, ("memory",), Level.WARNING, "can't limit memory"),
        (0, (), Level.WARNING, "no control groups"),
    ],
)
def test_limits_that_cannot_be_enforced_are_named(groups: int, unlimited: tuple[str, ...], level: Level, words: str) -> None:
    limits = found(replace(BARE, groups=groups, unlimited=unlimited), "limits")
    assert (limits.level, words in limits.message) == (level, True)


def test_nothing_is_to_be_installed_where_the_kernel_refuses_rules() -> None:
    publishing = found(replace(BARE, has_nftables=True, port_reason="the kernel refuses rules"), "publishing")
    assert (publishing.level, publishing.remedy) == (Level.WARNING, "")


def test_a_port_that_a_service_publishes_and_another_program_has_is_a_problem() -> None:
    taken = TakenPort(WantedPort(8080, "tcp", "hello_web"), "nginx, process 77")
    ports = found(replace(SERVER, taken_ports=(taken,)), "ports")
    assert ports.level is Level.PROBLEM
    assert ports.message == "port 8080/tcp, which hello_web publishes, is taken by nginx, process 77"


def test_a_taken_port_of_managers_stops_no_task() -> None:
    taken = TakenPort(WantedPort(2377, "tcp", "", "managers, for nodes and people"))
    ports = found(replace(SERVER, taken_ports=(taken,)), "ports")
    assert (ports.level, ports.message) == (Level.WARNING, "port 2377/tcp (managers, for nodes and people) is taken")


@pytest.mark.parametrize(("synchronized", "level"), [(True, Level.OK), (None, Level.OK), (False, Level.WARNING)])
def test_a_clock_that_nobody_sets_is_a_warning(synchronized: bool | None, level: Level) -> None:
    assert found(replace(SERVER, clock_synchronized=synchronized), "clock").level is level


@pytest.mark.parametrize(
    ("disk_bytes", "inodes", "level"),
    [
        (Room(GIGABYTE, 100 * GIGABYTE), Room(0, 0), Level.WARNING),
        (Room(GIGABYTE // 100, 100 * GIGABYTE), Room(0, 0), Level.PROBLEM),
        (Room(80 * GIGABYTE, 100 * GIGABYTE), Room(10, 6_000_000), Level.PROBLEM),
        (Room(80 * GIGABYTE, 100 * GIGABYTE), Room(0, 0), Level.OK),
    ],
)
def test_a_disk_is_full_when_it_lacks_bytes_or_files(disk_bytes: Room, inodes: Room, level: Level) -> None:
    assert found(replace(SERVER, disk_bytes=disk_bytes, inodes=inodes), "disk").level is level


def test_a_directory_of_somebody_else_is_a_problem() -> None:
    assert found(replace(SERVER, writable=False), "disk").level is Level.PROBLEM


def test_low_limits_of_the_process_are_warnings_and_none_at_all_is_fine() -> None:
    low = replace(SERVER, open_files=1024, processes=200)
    assert {found(low, name).level for name in ("files", "processes")} == {Level.WARNING}
    none = replace(SERVER, open_files=-1, processes=-1)
    assert {found(none, name).level for name in ("files", "processes")} == {Level.OK}


def test_a_daemon_of_another_version_is_a_warning() -> None:
    assert found(replace(SERVER, daemon_version="0.0.9"), "daemon").level is Level.WARNING
    assert found(replace(SERVER, daemon_version="0.1.0"), "daemon").level is Level.OK


def test_a_git_that_is_too_old_follows_no_repository() -> None:
    git = found(replace(SERVER, git="git version 2.11.0"), "git")
    assert (git.level, git.remedy.startswith("install git 2.")) == (Level.WARNING, True)


def test_problems_come_before_warnings_when_nobody_asked() -> None:
    facts = replace(BARE, writable=False)
    assert [one.name for one in complaints(examine(facts))] == ["disk", "docker"]
