"""cgroup v2, AppArmor and the init program in containers that stackd runs itself. Docker's containers are the reference."""

import json
from dataclasses import dataclass

import pytest

from tests.vm.guest import Guest, eventually
from tests.vm.lab import run_in_task, service_on

LIMITS = {"resources": {"limits": {"memory": "32M", "cpus": "0.8", "pids": 30}}}
PROFILE = "cat /proc/self/attr/current"


@dataclass(frozen=True)
class Containers:
    guest: Guest
    stack: str
    port: int
    profile: str

    def run(self, script, *, limited=False):
        return run_in_task(self.guest.address, self.port + limited, script)


def deploy(lab, containers):
    check = {"test": ["CMD-SHELL", f"{PROFILE} >/tmp/check"], "interval": "10m", "start_period": "10m", "timeout": "5m"}
    check["start_interval"] = "5s"  # without it, Docker 26 waits a whole interval before the first check
    guest, port = containers.guest, containers.port
    services = {
        "free": service_on(guest, port=port, init=False, stop_signal="SIGKILL", cap_add=["SYS_ADMIN"], healthcheck=check),
        "limited": service_on(guest, port=port + 1, deploy=LIMITS, security_opt=["no-new-privileges"], user="nobody"),
    }
    lab.deploy(containers.stack, services)
    eventually(lambda: (containers.run("true"), containers.run("true", limited=True)))
    yield containers
    lab.remove(containers.stack)


@pytest.fixture(scope="module")
def own(lab, manager):
    yield from deploy(lab, Containers(manager, "own", 8030, "stackd-default (enforce)"))


@pytest.fixture(scope="module")
def docker(lab, worker):
    yield from deploy(lab, Containers(worker, "docker", 8032, "docker-default (enforce)"))


@pytest.fixture(params=["own", "docker"])
def containers(request):
    return request.getfixturevalue(request.param)


def test_cgroup_limits_are_set_and_visible_in_the_container(containers):
    limits = containers.run(
        "cd /sys/fs/cgroup; cat memory.max memory.swap.max cpu.max pids.max /proc/self/cgroup", limited=True
    )
    assert limits.splitlines() == [str(32 << 20), str(32 << 20), "80000 100000", "30", "0::/"]


def test_cgroup_files_of_a_container_without_limits_are_read_only_and_say_max(containers):
    assert containers.run("cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/cpu.max").splitlines() == ["max", "max 100000"]
    assert "Read-only file system" in containers.run("echo 1000000 >/sys/fs/cgroup/memory.max")


def test_cgroup_pids_limit_stops_forks(containers):
    script = 'sh -c \'trap "kill \\$all" EXIT; for i in $(seq 40); do sleep 100 & all="$all $!"; done\''
    assert "can't fork" in containers.run(script, limited=True)


def test_cgroup_memory_limit_kills_the_task_and_is_reported(lab, containers):
    deploy = LIMITS | {"restart_policy": {"condition": "none"}}
    hog = service_on(containers.guest, command=["tail", "/dev/zero"], deploy=deploy)
    lab.manager.stackd("apply", "--detach", "-f", lab.stack_file("hog", {"main": hog}))

    def killed():
        [task] = lab.tasks("hog_main")
        assert task["state"] == "failed"
        return task

    task = eventually(killed)
    lab.remove("hog")
    assert (task["exit_code"], "out of memory" in task["error"]) == (137, True), task


def test_init_program_is_process_1_and_reaps_orphans(containers):
    assert "init" in containers.run("cat /proc/1/cmdline", limited=True)
    assert containers.run("cat /proc/1/comm") == "httpd"
    orphan = containers.run("true & echo $!", limited=True)

    def reaped():
        assert "No such file" in containers.run(f"ls -d /proc/{orphan}", limited=True)

    eventually(reaped)


def test_apparmor_confines_programs_health_checks_and_exec(lab, containers):
    assert containers.run("cat /proc/1/attr/current /tmp/check").splitlines() == [containers.profile] * 2
    assert containers.run(PROFILE, limited=True) == containers.profile
    assert lab.manager.stackd("exec", f"{containers.stack}_limited", *PROFILE.split()) == containers.profile


def test_apparmor_denies_mounts_even_with_cap_sys_admin(containers):
    assert "Permission denied" in containers.run("mount -t tmpfs none /tmp")


def test_apparmor_allows_signals_unix_sockets_and_inspecting_processes(containers):
    script = """
        syslogd -n -O /tmp/log & until [ -S /dev/log ]; do sleep 1; done
        logger hello; until grep -o hello /tmp/log; do sleep 1; done
        readlink /proc/$!/exe; kill $! && echo signaled
    """
    assert containers.run(script).split()[:3] == ["hello", "/bin/busybox", "signaled"]


def test_apparmor_profile_of_the_host_does_not_attach_to_a_program_of_the_image(containers):
    containers.guest.run("echo 'profile seizes /tmp/cat { /tmp/cat mr, }' | apparmor_parser --replace --skip-cache")
    assert containers.run("cp /bin/busybox /tmp/cat; /tmp/cat /proc/self/attr/current") == containers.profile


def test_apparmor_profile_is_loaded_again_after_the_host_has_dropped_it(lab, own):
    own.guest.run("printf stackd-default >/sys/kernel/security/apparmor/.remove")  # as `aa-remove-unknown` does
    lab.deploy("later", {"web": service_on(own.guest, port=8034)})
    assert eventually(lambda: run_in_task(own.guest.address, 8034, PROFILE)) == own.profile
    lab.remove("later")


def test_daemon_without_root_gives_tasks_cgroups_where_systemd_delegates(manager):
    report = "cat /sys/fs/cgroup$$(cut -d: -f3 /proc/self/cgroup)/pids.max /proc/self/oom_score_adj >/tmp/own/seen; sleep 999"
    stack = {"services": {"app": {"image": "none", "command": ["sh", "-c", report], "x-stackd": {"executor": "process"}}}}
    manager.run(
        "install -d -o nobody /tmp/own /tmp/own/stacks; cat >/tmp/own/stacks/own.yaml", stdin=json.dumps(stack).encode()
    )
    unit = "--unit own --uid nobody -E HOME=/tmp/own -p Delegate=yes -p DelegateSubgroup=daemon"
    manager.run(f"systemd-run {unit} stackd up /tmp/own/stacks --data-dir /tmp/own/data --executor process")
    try:
        eventually(lambda: manager.run("grep -x 300 /tmp/own/seen"))
        assert int(manager.run("head -1 /tmp/own/seen")) >= 1024
    finally:
        manager.run("systemctl stop own; rm -r /tmp/own")
