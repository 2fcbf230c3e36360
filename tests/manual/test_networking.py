import ipaddress
import re

import pytest

from stackd.net.overlay.wireguard import WireGuard
from tests.manual.pages import Page
from tests.manual.reader import reader_of, serving
from tests.manual.surroundings import (
    admin_tools,
    one_service,
    with_image,
)

PAGE = Page("operations/firewalls.md")


def load_image(user, name):
    further_ports = "for port in 9000 9001 9002; do httpd -p $port -h /tmp/www; done"
    user.image(name, f"mkdir -p /tmp/www; {further_ports}; {serving('$(hostname)', 80)}")


def reaches(user, client, address):
    return user.attempt(f"stackd exec {client} timeout 3 wget -qO- http://{address}").returncode == 0


@PAGE.followed("Published ports", "Subnets")
def test_services_are_reached_by_name_and_through_published_ports(tmp_path):
    with reader_of(tmp_path, 2, environment={}) as user:
        load_image(user, "app:1")
        user.follow(PAGE["Subnets"])
        services = {"web": {}, "db": {"ports": ["5432:80"], "deploy": {"replicas": 3}}}
        user.write("shop.yaml", with_image("app:1", {"services": services}))
        user.type("stackd apply -f shop.yaml")
        assert reaches(user, "shop_web", "db")
        assert len(set(user.get(f"'http://{user.manager.host_of.address}:5432/?[1-60]'").split())) == 3
        subnet = re.search(r"[\d.]+/22", user.type(PAGE.quoted("stackd network inspect")))[0]
        assert ipaddress.ip_network(subnet).subnet_of(ipaddress.ip_network("10.64.0.0/12"))
        assert user.type(PAGE.quoted("stackd exec shop_web nslookup")).count("Address: 10.") == 3

        user.write("shop.yaml", with_image("app:1", PAGE["Published ports"].yaml))
        user.type("stackd apply -f shop.yaml --yes")
        (task,) = user.manager.running_tasks("shop_web")
        other, own = sorted(user.cluster.nodes, key=lambda node: node.name == task.node)

        def open_ports(address, client):
            return [port for port in (8080, 8081, 8082) if "curl:" not in user.get(f"{address}:{port}", client)]

        assert open_ports(own.host_of.address, other) == [8080, 8082]
        assert open_ports(other.host_of.address, own) == [8080]
        assert 8081 in open_ports("127.0.0.1", own)


@PAGE.followed("Isolate services", "Share a network between stacks", "Encrypt all traffic", "Encrypted networks")
@pytest.mark.needs("wireguard")
def test_networks_isolate_connect_and_encrypt(tmp_path):
    with reader_of(tmp_path, 2, environment={}) as user:
        admin_tools(user)
        load_image(user, "app:1")
        tiers = PAGE["Isolate services"].yaml
        tiers["services"]["cache"] = {}
        user.write("stacks/tiers.yaml", with_image("app:1", tiers))
        user.follow(PAGE["Share a network between stacks"])
        for name in ("shop", "blog"):
            user.write(f"stacks/{name}.yaml", with_image("app:1", PAGE["Share a network between stacks", 1].yaml))
        user.follow(PAGE["Encrypt all traffic"])
        stack = PAGE["Encrypted networks"].yaml | {"services": {}}
        for name, node in (("db", "node1"), ("client", "node2")):
            stack["services"][name] = {"deploy": {"placement": {"constraints": [f"node.hostname == {node}"]}}}
        user.write("stacks/safe.yaml", with_image("app:1", stack), {"shop_": "safe_"})
        user.type("stackd apply -f stacks")

        address = user.type("stackd exec tiers_db hostname -i").split()[0]
        assert (reaches(user, "tiers_web", address), reaches(user, "tiers_cache", address)) == (True, False)
        assert reaches(user, "tiers_cache", "web")
        assert "default" not in user.type("stackd exec tiers_db ip route")
        assert reaches(user, "shop_web", "blog_web")

        user.type("stackd exec safe_db dd if=/dev/zero of=/tmp/www/big bs=1000 count=1000")
        user.type("stackd exec safe_client wget -qO /dev/null http://db/big")
        device = WireGuard(user.manager.data / "process").device
        assert int(user.type(f"wg show {device} transfer").split()[-1]) > 1_000_000

        assert "Encryption: on" in " ".join(user.follow(PAGE["Encrypt all traffic", 1]).split())
        assert reaches(user, "safe_client", "db")
        assert "Encryption: off" in " ".join(user.type(PAGE.quoted("stackd cluster update --no-encrypt")).split())
        assert reaches(user, "safe_client", "db")


@PAGE.followed("Attach a standalone container")
@pytest.mark.needs("docker")
def test_a_standalone_container_joins_and_leaves_a_network(tmp_path):
    with reader_of(tmp_path, docker=True) as user:
        load_image(user, "busybox:latest")
        user.type(f"export DOCKER_HOST={user.manager.engine.url}")
        user.follow(PAGE["Attach a standalone container"])
        user.write("shop.yaml", one_service("busybox", networks=["tools"]) | {"networks": {"tools": {"external": True}}})
        user.type("stackd apply -f shop.yaml")
        address = user.type("stackd exec shop_web hostname -i").split()[0]
        user.type(f"docker exec my-shell wget -qO- http://{address} http://shop_web")
        user.type("stackd exec shop_web ping -c 1 my-shell")
        user.type(PAGE.quoted("stackd network detach"))
        assert user.attempt(f"docker exec my-shell timeout 2 wget -qO- http://{address}").returncode
