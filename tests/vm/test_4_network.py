"""Networks between the guests: kernel WireGuard, and the firewalls of the firewall guide."""

import pytest

from tests.vm.guest import AS_NEIGHBOR, eventually, output_of
from tests.vm.image import GATEWAY, SUBNET
from tests.vm.lab import commands_in, run_in_task, service_on

PORTS = {"node1": 8041, "node2": 8042}
FETCH = "timeout 20 wget -q -O-"
COUNT_CLEAR_TEXT = """add table inet clear_text
add chain inet clear_text arriving { type filter hook prerouting priority raw; }
add rule inet clear_text arriving udp dport 2377 iifname != "sdwg*" counter"""


@pytest.fixture(scope="module")
def guests(lab, manager, worker):
    """Both guests, each with one task that is on a plain and on an encrypted network."""
    services = {}
    for guest in (manager, worker):
        networks = {name: {"aliases": [f"{name}-{guest.name}"]} for name in ("plain", "encrypted")}
        services[guest.name] = service_on(guest, port=PORTS[guest.name], hostname=f"on-{guest.name}", networks=networks)
    lab.deploy("net", services, networks={"plain": {}, "encrypted": {"driver_opts": {"encrypted": ""}}})
    yield manager, worker
    lab.remove("net")


@pytest.fixture
def assert_every_path_works(lab, guests, outside_url):
    def check():
        for here, there in (guests, guests[::-1]):
            port = PORTS[here.name]
            assert run_in_task(there.address, port, "hostname") == f"on-{here.name}", "the routing mesh"
            hosts = (f"plain-{there.name}", f"encrypted-{there.name}", f"{here.address}:{port}")
            urls = [*(f"http://{host}/cgi-bin/run?hostname" for host in hosts), outside_url]
            answers = run_in_task(here.address, port, "; ".join(f"{FETCH} '{url}'" for url in urls))
            assert answers.split() == [f"on-{there.name}", f"on-{there.name}", f"on-{here.name}", "outside"], (here.name, urls)
        assert lab.problems() == ""

    return lambda: eventually(check)


def guide_commands(starting):
    """Return a block of the firewall guide, with the guests' subnet and the port that node2's Docker task publishes."""
    commands = commands_in("operations/firewalls.md", "Ports to open", starting=starting)
    return commands.replace("203.0.113.0", f"{SUBNET}.0").replace("8080", str(PORTS["node2"]))


def assert_unpublished_port_is_closed(guest):
    """Route to the task's address through its host, as any neighbor can."""
    address = run_in_task(guest.address, PORTS[guest.name], "ip -o -4 address show eth0").split()[3].partition("/")[0]
    output_of(*AS_NEIGHBOR, "ip", "route", "replace", address, "via", guest.address)
    with pytest.raises(AssertionError, match=r"exit (7|28)\b"):
        run_in_task(address, 80, "hostname")


def test_tasks_reach_each_other_and_the_outside_without_a_firewall(guests, assert_every_path_works):
    assert_every_path_works()
    for guest in guests:
        assert run_in_task(guest.address, PORTS[guest.name], "echo $REMOTE_ADDR") == f"[::ffff:{GATEWAY}]"
    assert_unpublished_port_is_closed(guests[0])


def test_encrypted_network_goes_through_kernel_wireguard(guests, assert_every_path_works):
    manager, worker = guests

    def received_bytes():
        return int(manager.run("wg show all transfer").split()[2])

    assert_every_path_works()
    assert all("sdwg" in guest.run("ip -brief link show type wireguard") for guest in guests)
    before = received_bytes()
    download = f"{FETCH} 'http://encrypted-{worker.name}/cgi-bin/run?head+-c+500000+/dev/zero' | wc -c"
    assert run_in_task(manager.address, PORTS[manager.name], download) == "500000"
    assert received_bytes() - before > 500_000


def test_encrypting_all_traffic_moves_every_path_into_kernel_wireguard(lab, guests, assert_every_path_works):
    manager, worker = guests

    def received_bytes():
        return int(manager.run("wg show all transfer").split()[2])

    def task_ids():
        return [lab.running_task(f"net_{guest.name}")["id"] for guest in guests]

    assert_every_path_works()
    tasks = task_ids()
    try:
        manager.run("stackd cluster update --encrypt-traffic")
        for guest in guests:
            assert "240.83.0." in guest.run("ip -brief address show type wireguard")
            guest.run(f"nft '{COUNT_CLEAR_TEXT}'")
        assert_every_path_works()

        before = received_bytes()
        download = f"{FETCH} 'http://plain-{worker.name}/cgi-bin/run?head+-c+500000+/dev/zero' | wc -c"
        assert run_in_task(manager.address, PORTS[manager.name], download) == "500000"
        assert received_bytes() - before > 500_000, "the plain network"
        before = received_bytes()
        assert len(run_in_task(manager.address, PORTS[worker.name], "yes | head -c 500000")) > 499_000
        assert received_bytes() - before > 500_000, "the routing mesh"

        worker.run("systemctl stop stackd")
        assert run_in_task(manager.address, PORTS[worker.name], "hostname") == f"on-{worker.name}"
        worker.run("systemctl start stackd")
        assert_every_path_works()
        for guest in guests:
            assert "packets 0 " in guest.run("nft list table inet clear_text")
    finally:
        worker.run("systemctl start stackd")
        manager.run("stackd cluster update --no-encrypt-traffic")
    assert_every_path_works()
    for guest in guests:
        assert "packets 0 " not in guest.run("nft list table inet clear_text; nft delete table inet clear_text")
    assert task_ids() == tasks


def test_firewalld_started_later_and_reloaded_breaks_no_path(guests, assert_every_path_works):
    try:
        for guest in guests:
            guest.run(f"systemctl start firewalld\n{guide_commands('firewall-cmd --permanent')}")
        guests[1].run(guide_commands("firewall-cmd --add"))
        assert_every_path_works()
        assert_unpublished_port_is_closed(guests[0])
    finally:
        for guest in guests:
            guest.run("systemctl stop firewalld")
    assert_every_path_works()


def test_ufw_with_closed_ports_is_reported_and_the_guide_opens_them(lab, guests, assert_every_path_works):
    """ufw stays on, so that the reboots of the next module happen with it."""
    manager, worker = guests
    worker.run("ufw --force reset; ufw allow 22/tcp; ufw --force enable")

    def reported():
        assert f"ufw allow from {manager.address} to any port 2377 proto udp" in lab.problems()

    eventually(reported)
    worker.run(guide_commands("ufw") + guide_commands("ufw allow in"))
    manager.run(f"ufw allow 22/tcp\n{guide_commands('ufw')}ufw --force enable")
    assert_every_path_works()
    assert_unpublished_port_is_closed(manager)
