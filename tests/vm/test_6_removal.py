"""Removing the package: as the install guide says, and carelessly, with tasks running."""

import pytest

from tests.vm.guest import eventually
from tests.vm.lab import commands_in, run_in_task, service_on

GUIDE = "getting-started/install.md"
PROCESSES = "pgrep --ignore-ancestors -af '/usr/lib/stackd|httpd|/var/lib/stackd|/run/stackd/proxies'"
LEFTOVERS = f"""
    {PROCESSES}
    ip -brief link | grep -E '^(stackd|sdwg)'
    nft list ruleset | grep stackd
    iptables-save | grep stackd
    grep stackd /proc/mounts
    docker ps --all --quiet
    ls -d /usr/lib/stackd /usr/bin/stackd /etc/default/stackd /usr/local/bin/stackd
    find /etc/systemd /usr/lib/systemd /sys/fs/cgroup -name 'stackd*' ! -name '*.dpkg-old'
"""


def deploy_with_volume(lab, guest, port):
    lab.deploy(guest.name, {"web": service_on(guest, port=port, volumes=["data:/data"])}, volumes={"data": {}})
    eventually(lambda: run_in_task(guest.address, port, "echo kept >/data/file"))


def type_with_yes(guest, commands):
    guest.run(f"yes | {{\n{commands}}}")


def assert_only_the_volume_is_left(guest, directory):
    def clean():
        assert guest.run(LEFTOVERS, check=False) == ""

    eventually(clean)
    assert guest.run(f"find {directory} -path '*{guest.name}_data*' -name file -exec cat {{}} +") == "kept"


def test_remove_guide_on_a_worker_leaves_only_its_volumes(lab, worker):
    deploy_with_volume(lab, worker, 8062)
    worker.run("stackd cluster leave")
    type_with_yes(worker, commands_in(GUIDE, "Remove").replace("stackd down", ""))  # the guide says to skip it after leaving
    assert_only_the_volume_is_left(worker, "/var/lib/docker/volumes")
    lab.remove(worker.name)


def test_removing_the_package_stops_tasks_and_installing_it_again_resumes_them(lab, manager):
    deploy_with_volume(lab, manager, 8061)
    manager.run("find /usr/lib/stackd -name '*.pyc' | tar -cPf bytecode.tar -T -")  # compiling it again would take minutes
    manager.run("apt-get remove -y stackd")
    assert manager.run(PROCESSES, check=False) == ""
    with pytest.raises(AssertionError, match="curl"):
        run_in_task(manager.address, 8061, "true")
    manager.run("tar -xPf bytecode.tar; apt-get install -y ./stackd_*.deb")
    assert eventually(lambda: run_in_task(manager.address, 8061, "cat /data/file")) == "kept"


def test_remove_guide_on_a_single_node_leaves_only_its_data(lab, manager):
    deploy_with_volume(lab, manager, 8061)
    type_with_yes(manager, commands_in(GUIDE, "Remove"))
    assert_only_the_volume_is_left(manager, "/var/lib/stackd/process/volumes")
