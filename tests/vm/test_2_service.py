"""The installed package and its systemd units."""

import json

from tests.vm.guest import AS_NEIGHBOR, eventually, output_of
from tests.vm.lab import run_in_task, service_on


def test_install_guide_gives_a_docker_node_that_passes_doctor(lab, worker):
    worker.run("systemctl disable --now haproxy")  # as the guide and `doctor` advise
    checks = {check["name"]: check for check in json.loads(worker.run("stackd doctor -o json"))["items"]}
    assert {name for name, check in checks.items() if check["level"] != "ok"} <= {"clock"}, checks
    assert "tasks run as containers" in checks["docker"]["message"]
    assert worker.run("find /etc/systemd/system -name 'stackd*' -type f") == ""
    assert worker.run("systemctl is-enabled stackd; systemctl is-active stackd-shutdown").split() == ["enabled", "active"]


def test_systemd_accepts_the_units_without_a_warning(manager):
    assert manager.run("systemd-analyze verify --man=no stackd.service stackd-shutdown.service 2>&1") == ""


def test_bash_completes_a_command(manager):
    script = """
        . /usr/share/bash-completion/completions/stackd
        COMP_WORDS=(stackd doc) COMP_CWORD=1
        _stackd_completion stackd
        echo "${COMPREPLY[@]}"
    """
    assert manager.run(script) == "doctor"


def test_entry_node_serves_a_route_with_the_haproxy_that_the_package_pulls_in(lab, manager):
    routed = {"x-stackd": {"executor": "container", "route": "shop.localhost:80"}}
    manager.stackd("node", "update", "--entry", "on", manager.name)
    lab.deploy("shop", {"web": service_on(manager, hostname="shop", **routed)})
    curl = (*AS_NEIGHBOR, "curl", "-fsSL", "--insecure", "--noproxy", "*", "--max-time", "60")
    options = ("--connect-to", f"::{manager.address}:", "--write-out", "%{scheme} %{http_version}")
    answer = eventually(lambda: output_of(*curl, *options, "http://shop.localhost/cgi-bin/run?hostname"))
    assert answer.lower().split() == ["shop", "https", "2"]
    lab.remove("shop")
    manager.stackd("node", "update", "--entry", "off", manager.name)


def test_tasks_survive_a_killed_daemon_and_restarts_of_both_units(lab, manager):
    lab.deploy("steady", {"web": service_on(manager, port=8020, deploy={"resources": {"limits": {"cpus": "0.5"}}})})
    task = lab.running_task("steady_web")
    manager.run("systemctl restart stackd-shutdown; systemctl daemon-reexec; systemctl stop stackd")
    assert run_in_task(manager.address, 8020, "cat /sys/fs/cgroup/cpu.max") == "50000 100000"
    manager.run("systemctl start stackd; kill -KILL $(systemctl show --value -p MainPID stackd)")
    manager.wait_for_daemon()
    assert eventually(lambda: manager.stackd("exec", "steady_web", "cat", "/sys/fs/cgroup/cpu.max")) == "50000 100000"
    assert [(one["id"], one["pid"]) for one in lab.tasks("steady_web")] == [(task["id"], task["pid"])]
    lab.remove("steady")
