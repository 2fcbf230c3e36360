"""Tests of a process task's capabilities, ulimits, sysctls, seccomp filter, resolv.conf and hosts file."""

from __future__ import annotations

import contextlib
import subprocess
from pathlib import Path
from typing import Any

import pytest

from stackd.agent.executor.monitor.plan import PrivilegesPlan
from stackd.agent.executor.network.hosts_files import (
    HostsEntry,
    HostsFiles,
    build_resolv_conf,
    host_resolv_conf,
    stackd_resolv_conf,
    static_hosts,
)
from stackd.agent.executor.process.plan.privileges import (
    CAPABILITIES,
    DEFAULT_CAPABILITIES,
    capabilities_of,
    privileges_of,
    sysctls_of,
    uses_seccomp,
)
from stackd.agent.executor.process.plan.seccomp import compile_seccomp_filter
from stackd.base.errors import TaskFault
from stackd.base.ids import TaskId
from stackd.spec.stack import ContainerSpec, Ulimit


def rights(**container: Any) -> PrivilegesPlan:
    return privileges_of(ContainerSpec(image="x", **container))


def names(**container: Any) -> set[str]:
    bits = rights(**container).capabilities
    return {name for number, name in enumerate(CAPABILITIES) if bits >> number & 1}


def test_default_capabilities_match_docker_except_mknod() -> None:
    assert names() == set(DEFAULT_CAPABILITIES)
    assert rights().capabilities == 0xA00425FB


def test_cap_add_and_cap_drop_follow_docker_rules() -> None:
    assert names(cap_add=("cap_net_admin",)) == {*DEFAULT_CAPABILITIES, "NET_ADMIN"}
    assert names(cap_drop=("CAP_CHOWN",)) == set(DEFAULT_CAPABILITIES) - {"CHOWN"}
    assert names(cap_drop=("ALL",), cap_add=("CAP_KILL",)) == {"KILL"}
    assert names(cap_add=("ALL",), cap_drop=("CAP_BPF",)) == set(CAPABILITIES) - {"BPF"}
    assert names(cap_add=("CAP_CHOWN",), cap_drop=("CAP_CHOWN",)) == set(DEFAULT_CAPABILITIES)
    assert names(privileged=True, cap_drop=("ALL",)) == set(CAPABILITIES)


def test_no_new_privileges_is_set_unless_the_task_is_privileged_or_opts_out() -> None:
    assert rights().no_new_privileges
    assert rights(security_options=("no-new-privileges:true", "seccomp=unconfined")).no_new_privileges
    assert not rights(security_options=("no-new-privileges=false",)).no_new_privileges
    assert not rights(privileged=True).no_new_privileges
    assert rights(privileged=True, security_options=("no-new-privileges",)).no_new_privileges


@pytest.mark.parametrize(
    ("container", "code"),
    [
        ({"cap_add": ("CAP_FLY",)}, "agent.process.capability"),
        ({"security_options": ("apparmor=strict",)}, "agent.process.unsupported"),
        ({"ulimits": (Ulimit(name="dreams", soft=1, hard=1),)}, "agent.process.ulimit"),
    ],
)
def test_unknown_capability_security_option_or_ulimit_is_rejected(container: dict[str, Any], code: str) -> None:
    with pytest.raises(TaskFault) as fault:
        rights(**container)
    assert fault.value.code == code


def test_docker_ulimit_names_map_to_rlimit_numbers() -> None:
    limits = tuple(Ulimit(name=name, soft=1, hard=-1) for name in ("nofile", "core", "memlock", "locks", "rtprio"))
    assert [number for number, _, _ in rights(ulimits=limits).limits[-5:]] == [7, 4, 8, 10, 14]


def test_only_namespaced_sysctls_are_allowed() -> None:
    own = (("net.core.somaxconn", "1"), ("kernel.shmmax", "2"), ("fs.mqueue.msg_max", "3"))
    files = sysctls_of(own, host_network=False)
    assert [path for path, _ in files] == [f"/proc/sys/{name.replace('.', '/')}" for name, _ in own]
    for name, host_network in (("vm.swappiness", False), ("kernel.hostname", False), ("net.core.somaxconn", True)):
        with pytest.raises(TaskFault) as fault:
            sysctls_of(((name, "1"),), host_network=host_network)
        assert fault.value.code == "agent.process.sysctl"


def test_sysctl_name_cannot_escape_proc_sys() -> None:
    for name in ("net./../../../etc/passwd", "net..x"):
        with pytest.raises(TaskFault):
            sysctls_of(((name, "1"),), host_network=False)


def test_dns_settings_in_the_spec_override_the_host_resolv_conf() -> None:
    host = "domain lan\nsearch lan\nnameserver 1.1.1.1\noptions rotate\n"
    assert build_resolv_conf((), (), (), host).splitlines() == host.splitlines()
    own = build_resolv_conf(("10.0.0.1",), ("a", "b"), ("ndots:2",), host)
    assert own.splitlines() == ["nameserver 10.0.0.1", "search a b", "options ndots:2"]
    assert build_resolv_conf(("10.0.0.1",), (), (), host).splitlines() == [
        "nameserver 10.0.0.1",
        "domain lan",
        "search lan",
        "options rotate",
    ]


def test_resolv_conf_for_embedded_dns_defaults_to_ndots_zero() -> None:
    host = "nameserver 10.0.0.9\nsearch example.org\noptions edns0\n"
    assert stackd_resolv_conf("127.0.0.11", (), (), host).splitlines() == [
        "nameserver 127.0.0.11",
        "options edns0 ndots:0",
        "search example.org",
    ]
    assert "options ndots:2" in stackd_resolv_conf("127.0.0.11", ("a",), ("ndots:2",), host).splitlines()


def test_loopback_nameserver_of_the_host_is_used_only_with_host_networking(tmp_path: Path) -> None:
    (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.53\n")
    (tmp_path / "behind").write_text("nameserver 9.9.9.9\n")
    told = {
        reachable: host_resolv_conf(reachable=reachable, path=tmp_path / "resolv.conf", upstream_path=tmp_path / "behind")
        for reachable in (True, False)
    }
    assert told == {True: "nameserver 127.0.0.53\n", False: "nameserver 9.9.9.9\n"}


def test_hosts_file_lists_the_task_before_extra_hosts() -> None:
    text = static_hosts("box", "10.0.0.2", ("10.1.1.1 db",))
    assert text.splitlines()[-2:] == ["10.0.0.2\tbox", "10.1.1.1\tdb"]


def test_hosts_file_is_truncated_when_an_entry_is_removed(tmp_path: Path) -> None:
    neighbours = HostsFiles()
    for number in (1, 2):
        member = HostsEntry("shop", f"10.0.0.{number}", {"front": (f"name-{number}",)}, tmp_path / str(number), "own\n")
        neighbours.register(TaskId(str(number)), member)
        neighbours.announce(TaskId(str(number)))
    assert (tmp_path / "1").read_text() == "own\n10.0.0.1\tname-1\n10.0.0.2\tname-2\n"
    neighbours.unregister(TaskId("2"))
    assert (tmp_path / "1").read_text() == "own\n10.0.0.1\tname-1\n"
    neighbours.withdraw(TaskId("2"))


def test_service_name_used_by_two_stacks_resolves_within_the_same_stack(tmp_path: Path) -> None:
    """Staging must never connect to the production database, even while its own database is down."""
    neighbours = HostsFiles()
    addresses = {"one-app": "10.0.0.1", "one-db": "10.0.0.2", "two-app": "10.0.0.3", "two-db": "10.0.0.4"}

    def enter(task: str) -> None:
        stack, _, service = task.partition("-")
        names = {"front": (service, f"{stack}_{service}"), f"{stack}_default": (service,)}
        neighbours.register(TaskId(task), HostsEntry(stack, addresses[task], names, tmp_path / task, ""))
        neighbours.announce(TaskId(task))

    def found(by: str, name: str) -> list[str]:
        lines = (tmp_path / by).read_text().splitlines()
        return [line.split()[0] for line in lines if name in line.split()[1:]]

    for task in ("one-app", "one-db", "two-app"):
        enter(task)
    assert found("two-app", "db") == ["10.0.0.2"]  # the only `db` so far
    enter("two-db")
    assert (found("one-app", "db"), found("two-app", "db")) == (["10.0.0.2"], ["10.0.0.4"])
    assert found("two-app", "one_db") == ["10.0.0.2"]
    neighbours.withdraw(TaskId("two-db"))
    assert found("two-app", "db") == []
    neighbours.unregister(TaskId("two-db"))
    assert found("two-app", "db") == ["10.0.0.2"]


@pytest.mark.needs("root")
def test_hosts_file_update_that_failed_on_a_full_disk_succeeds_when_retried(tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", disk], check=True)
    try:
        neighbours = HostsFiles()
        long = tuple(f"name-{number}" for number in range(1000))
        neighbours.register(TaskId("1"), HostsEntry("shop", "10.0.0.1", {"front": ("one",)}, disk / "1", "own\n"))
        neighbours.register(TaskId("2"), HostsEntry("shop", "10.0.0.2", {"front": long}, tmp_path / "2", "own\n"))
        ballast = disk / "ballast"
        with ballast.open("wb", buffering=0) as file, contextlib.suppress(OSError):
            while file.write(bytes(4096)):
                pass
        for _ in range(2):
            with pytest.raises(OSError, match="No space left"):
                neighbours.announce(TaskId("2"))
        ballast.unlink()
        neighbours.announce(TaskId("2"))
        assert (disk / "1").read_text() == f"own\n10.0.0.2\t{' '.join(long)}\n"
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)


def confined(*, has_image: bool = True, **container: Any) -> bool:
    return uses_seccomp(ContainerSpec(image="x", **container), has_image=has_image)


def test_seccomp_is_the_default_for_images_and_opt_in_for_other_tasks() -> None:
    assert confined()
    assert not confined(privileged=True)
    assert not confined(security_options=("seccomp:unconfined",))
    assert not confined(has_image=False)
    assert confined(has_image=False, security_options=("seccomp=builtin",))


def test_seccomp_filter_changes_when_cap_sys_admin_is_added() -> None:
    usual, more = capabilities_of(ContainerSpec(image="x")), capabilities_of(ContainerSpec(image="x", cap_add=("SYS_ADMIN",)))
    assert more - usual == {"SYS_ADMIN"}
    programs = compile_seccomp_filter(usual), compile_seccomp_filter(more)
    assert programs[0] != programs[1]
    assert all(len(program) % 8 == 0 and len(program) > 8 * 100 for program in programs)
