"""On a server with 1 GiB, a greedy stack without limits harms neither stackd nor its neighbor, and one that fits runs."""

import json
import time
from urllib.parse import quote

import pytest

from tests.vm.guest import AS_NEIGHBOR, PATIENCE_SECONDS, eventually, output_of
from tests.vm.lab import service_on

WORKERS = "for i in $$(seq 30); do dd if=/dev/zero bs=40M count=1 | sleep 9999 & done; exec sleep 9999"
FORKS = "(for i in $$(seq 8000); do sleep 9999 & done) 2>&1; exec sleep 9999"
ONE_LARGE_PROCESS = "exec dd if=/dev/zero of=/dev/null ibs=600M obs=601M count=2"

SPARE_MIB = 100
"""The memory that a program which fits leaves available."""

PROCESSES = 1500
"""More than systemd gives a container on this guest, and so more than one could have before stackd had a default limit."""


@pytest.fixture(scope="module")
def guest(lab):
    """node1 with 1 GiB. It starts with a new disk, unless an earlier run has kept it at that size."""
    if lab.manager.memory_mib != 1024:
        for one in (lab.worker, lab.manager):
            one.save_journal()
            one.destroy()
        lab.manager.power_on(memory_mib=1024)
    lab.manager.wait_for_boot()
    return lab.manager


@pytest.fixture(scope="module", params=["process", "docker-systemd", "docker-cgroupfs"])
def small_server(request, lab, guest):
    """A single node that serves a routed stack of two services, with one executor and one of Docker's cgroup drivers."""
    executor, _, driver = request.param.partition("-")
    changes_driver = driver and guest.run("docker info --format '{{.CgroupDriver}}'") != driver
    node = guest.run("cat /var/lib/stackd/node.json", check=False)
    if node and (changes_driver or json.loads(node)["executor"] != executor):
        guest.run("systemctl stop stackd; stackd down --yes; rm -rf /var/lib/stackd /etc/default/stackd")
    if changes_driver:
        settings = json.dumps({"exec-opts": [f"native.cgroupdriver={driver}"]})
        guest.run("cat >/etc/docker/daemon.json; systemctl restart docker", stdin=settings.encode())
    lab.start_manager(executor)
    guest.stackd("node", "update", "--entry", "on", guest.name)
    routed = {"x-stackd": {"executor": "container", "route": "shop.localhost:80"}}
    lab.deploy("shop", {"web": service_on(guest, **routed), "db": service_on(guest, hostname="db")})
    eventually(lambda: assert_serves(guest))
    return guest


def in_shop(guest, script):
    """Run a shell script in the routed task, through the proxy."""
    curl = (*AS_NEIGHBOR, "curl", "-fsS", "--insecure", "--noproxy", "*", "--max-time", "120")
    return output_of(
        *curl, "--connect-to", f"::{guest.address}:", f"https://shop.localhost/cgi-bin/run?{quote(script, safe='')}"
    )


def assert_serves(guest):
    assert in_shop(guest, "wget -qO- 'http://db/cgi-bin/run?hostname'") == "db"


def daemon_and_proxy(guest):
    return guest.run("systemctl show --value -p MainPID stackd; pgrep -f '[h]aproxy.*stackd'").split()


def host_memory_mib(guest):
    lines = (line.split() for line in guest.run("cat /proc/meminfo").splitlines())
    return {words[0].rstrip(":"): int(words[1]) // 1024 for words in lines}


def count_oom_kills(guest):
    return int(guest.run("awk '$1 == \"oom_kill\" { print $2 }' /proc/vmstat"))


def test_stackd_is_protected_and_its_tasks_are_not(small_server):
    for pid in daemon_and_proxy(small_server):
        assert small_server.run(f"cat /proc/{pid}/oom_score_adj") == "-900"
    assert in_shop(small_server, "cat /proc/self/oom_score_adj") == "0"
    assert small_server.stackd("exec", "shop_web", "cat", "/proc/self/oom_score_adj") == "0"


def test_limits_of_all_tasks_outlast_a_reload_of_systemd(lab, small_server):
    def assert_limited():
        limits = small_server.run(f"cd /sys/fs/cgroup$(cut -d: -f3 /proc/{pid}/cgroup)/..; cat memory.max pids.max")
        assert "max" not in limits

    pid = lab.running_task("shop_db")["pid"]
    small_server.run("systemctl daemon-reload")
    eventually(assert_limited)


@pytest.mark.parametrize("cache_owner", ["host", "task"])
def test_task_may_nearly_fill_a_host_whose_memory_is_full_of_page_cache(small_server, cache_owner):
    write_file = "dd if=/dev/zero of=/large bs=1M count=700 2>/dev/null"
    kills = count_oom_kills(small_server)
    if cache_owner == "host":
        small_server.run(write_file)
    else:
        assert in_shop(small_server, f"{write_file} && echo done") == "done"
    before = host_memory_mib(small_server)
    size = before["MemAvailable"] - SPARE_MIB
    assert before["MemFree"] < size / 2, "most of the memory must come from the cache"

    def assert_filled():
        assert (
            count_oom_kills(small_server) > kills
            or host_memory_mib(small_server)["AnonPages"] > before["AnonPages"] + size - 20
        )

    try:
        in_shop(small_server, f"(dd if=/dev/zero bs={size}M count=1 | sleep 9999) >/dev/null 2>&1 &")
        eventually(assert_filled)
        assert in_shop(small_server, f"{write_file} && cat /large >/dev/null && echo done") == "done"
        assert_serves(small_server)
        available = host_memory_mib(small_server)["MemAvailable"]
        print(f"cached {before['Cached']} MiB, allocated {size} MiB, left available {available} MiB")
        assert count_oom_kills(small_server) == kills
    finally:
        in_shop(small_server, "killall sleep dd; rm -f /large")
        small_server.run("rm -f /large")


def test_task_may_run_many_processes(small_server):
    kills = count_oom_kills(small_server)
    try:
        in_shop(small_server, f"for i in $(seq {PROCESSES}); do sleep 9999 & done >/dev/null 2>&1")
        assert in_shop(small_server, "pidof sleep | wc -w") == str(PROCESSES)
        assert_serves(small_server)
        assert count_oom_kills(small_server) == kills
    finally:
        in_shop(small_server, "killall sleep")


@pytest.mark.parametrize("program", [WORKERS, FORKS, ONE_LARGE_PROCESS], ids=["workers", "forks", "one-large-process"])
def test_daemon_survives_and_the_neighbor_keeps_serving(lab, small_server, program):
    def survivors():
        return daemon_and_proxy(small_server), [lab.running_task(name)["id"] for name in ("shop_web", "shop_db")]

    def has_hit_the_limit():
        if program == FORKS:
            return "can't fork" in small_server.stackd("service", "logs", "greedy_app")
        return any("greedy_app" in line and "out of memory" in line for line in lab.problems().splitlines())

    before, deadline = survivors(), time.monotonic() + PATIENCE_SECONDS
    app = service_on(small_server, command=["sh", "-c", program], deploy={"restart_policy": {"condition": "none"}})
    small_server.stackd("apply", "--detach", "-f", lab.stack_file("greedy", {"app": app}))
    try:
        while not has_hit_the_limit():
            assert time.monotonic() < deadline, lab.problems()
            assert_serves(small_server)
            time.sleep(2)
        for _ in range(10):
            assert_serves(small_server)
        assert small_server.stackd("exec", "shop_db", "hostname") == "db"
        assert survivors() == before
    finally:
        lab.remove("greedy")
