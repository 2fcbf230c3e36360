"""Upgrades with running tasks: from a pip installation of the previous release to the package, and from package to package."""

import pytest

from tests.vm.guest import eventually
from tests.vm.image import OLD_INSTALLATION
from tests.vm.lab import commands_in, run_in_task, service_on

PORT = 8010
OPTIONS = "--executor process --metrics-addr 127.0.0.1:9323"


@pytest.fixture(scope="module")
def old_task(lab):
    """A task of the previous release, with a limit, a volume and a published port."""
    guest = lab.manager
    guest.wait_for_boot()
    assert not guest.run("command -v stackd", check=False), "this module needs a guest without stackd"
    guest.run(f"mv {OLD_INSTALLATION} /opt/stackd; ln -s /opt/stackd/bin/stackd /usr/local/bin/stackd")
    guest.run(f"stackd service-unit install {OPTIONS}", check=False)  # it waits too briefly for an emulated CPU
    guest.wait_for_daemon()
    limits = {"resources": {"limits": {"memory": "64M"}}}
    service = service_on(guest, port=PORT, volumes=["data:/data"], deploy=limits)
    guest.run("cat >old.yaml", stdin=lab.stack_file("old", {"web": service}, volumes={"data": {}}).read_bytes())
    guest.run("cat >image.tar", stdin=lab.image_archive().read_bytes())
    guest.run(f"stackd cluster init --advertise-addr {guest.address}; stackd image push --file image.tar")
    guest.run("stackd apply --detach -f old.yaml")
    eventually(lambda: run_in_task(guest.address, PORT, "echo kept >/data/file; touch /tmp/first-task"))
    yield lab.running_task("old_web")
    if lab.manager.json("stack", "ls")["items"]:
        lab.remove("old")


def assert_still_runs(lab, task):
    lab.manager.wait_for_daemon()
    assert eventually(lambda: lab.manager.stackd("exec", "old_web", "cat", "/data/file", "/tmp/first-task")) == "kept"
    assert run_in_task(lab.manager.address, PORT, "cat /data/file /tmp/first-task") == "kept"
    assert [(one["id"], one["pid"]) for one in lab.tasks("old_web")] == [(task["id"], task["pid"])]


def daemon_command(guest):
    return guest.run("tr '\\0' ' ' </proc/$(systemctl show --value -p MainPID stackd)/cmdline")


def test_package_takes_over_a_pip_installation_and_its_running_tasks(lab, old_task):
    guest = lab.manager
    guest.run(commands_in("operations/upgrade.md", "Switch from pip to the package"))
    assert guest.run("systemctl show --value -p FragmentPath stackd") == "/usr/lib/systemd/system/stackd.service"
    assert guest.run("systemctl is-enabled stackd; systemctl is-active stackd-shutdown").split() == ["enabled", "active"]
    assert guest.run("realpath $(command -v stackd)") == "/usr/bin/stackd"
    assert_still_runs(lab, old_task)
    assert "/usr/bin/stackd daemon" in daemon_command(guest)
    assert daemon_command(guest).endswith(OPTIONS)


def test_package_upgrade_restarts_the_daemon_and_keeps_tasks_running(lab, old_task):
    guest = lab.manager
    before = guest.run("systemctl show --value -p MainPID stackd")
    guest.run(f"{commands_in('operations/upgrade.md', 'Upgrade a node').strip()} --reinstall")
    assert guest.run("systemctl show --value -p MainPID stackd") not in (before, "0")
    assert_still_runs(lab, old_task)


def test_task_of_the_previous_release_is_replaced_and_its_cgroup_removed(lab, old_task):
    guest = lab.manager
    find_cgroup = f"find /sys/fs/cgroup -name '*{old_task['id']}*'"
    guest.stackd("service", "update", "--force", "--detach", "old_web")

    def replaced():
        assert lab.running_task("old_web")["id"] != old_task["id"]
        assert run_in_task(guest.address, PORT, "cat /data/file /sys/fs/cgroup/memory.max").split() == ["kept", str(64 << 20)]

    def cgroup_is_gone():
        assert guest.run(find_cgroup) == ""

    eventually(replaced)
    assert "populated 0" in guest.run(f"cat $({find_cgroup})/cgroup.events"), "it stays while the task is in the history"
    lab.remove("old")
    eventually(cgroup_is_gone)
