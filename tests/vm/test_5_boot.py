"""A reboot and a power cut of both guests."""

import pytest

from tests.vm.guest import eventually
from tests.vm.lab import WEB_SERVER, run_in_task, service_on

PORTS = {"node1": 8051, "node2": 8052}

PROGRAM = """
    note() {{ echo "$1" >>/data/events; }}
    trap 'note TERM' TERM
    trap 'note USR1; sleep 15; note "$(timeout 20 wget -q -O- {url})"; exit 0' USR1
    note started
    {server} &
    while :; do wait; done
"""
"""Records the signals that it gets. It takes its time to stop, and needs the network and the disk at the end."""


@pytest.fixture(scope="module")
def guests(lab, manager, worker, outside_url):
    command = ["sh", "-c", PROGRAM.format(url=outside_url, server=" ".join(WEB_SERVER)).replace("$", "$$")]
    keys = {"command": command, "stop_signal": "SIGUSR1", "stop_grace_period": "2m"}
    deploy = {"restart_policy": {"condition": "on-failure"}, "resources": {"limits": {"memory": "64M"}}}
    services = {
        guest.name: service_on(guest, port=PORTS[guest.name], volumes=[f"{guest.name}:/data"], deploy=deploy, **keys)
        for guest in (manager, worker)
    }
    lab.deploy("boot", services, volumes={name: {} for name in services})  # a volume stays on the node that first used it
    yield manager, worker
    lab.remove("boot")


def take_events(guests):
    """Return and clear what each guest's task has recorded. The requests go through the other guest."""
    script = "cat /data/events; : >/data/events; sync"
    pairs = (guests, guests[::-1])
    for here, there in pairs:
        eventually(lambda here=here, there=there: run_in_task(there.address, PORTS[here.name], "true"))
    return {here.name: run_in_task(there.address, PORTS[here.name], script).split() for here, there in pairs}


def assert_recovers(lab):
    def healthy():
        assert lab.problems() == ""
        assert [lab.running_task(f"boot_{name}")["node"] for name in PORTS] == list(PORTS)

    eventually(healthy)


def test_reboot_stops_tasks_in_order_and_starts_them_again(lab, guests):
    take_events(guests)
    boots = [guest.wait_for_boot() for guest in guests]
    for guest in reversed(guests):
        guest.run("systemctl reboot", check=False)
    for guest, boot in zip(guests, boots, strict=True):
        guest.wait_for_boot(after=boot)
    assert_recovers(lab)
    assert take_events(guests) == {name: ["USR1", "outside", "started"] for name in PORTS}
    for guest in guests:
        assert "All tasks have stopped" in guest.run("journalctl --boot -1 --unit stackd-shutdown")


def test_power_cut_loses_nothing_that_was_acknowledged(lab, guests):
    take_events(guests)
    lab.manager.stackd("node", "update", "--label-add", "written=last", "node2")
    for guest in guests:
        guest.power_off()
    for guest in guests:
        guest.power_on()
    for guest in guests:
        guest.wait_for_boot()
    assert_recovers(lab)
    assert take_events(guests) == {name: ["started"] for name in PORTS}
    assert '"written"' in lab.manager.stackd("node", "inspect", "node2", "-o", "json")
