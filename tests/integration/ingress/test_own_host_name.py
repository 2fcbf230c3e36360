"""A server whose hosts file maps its site's name to a loopback address still finds where DNS sends the CA."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.needs("root", "net")

HOST = "shop.example.com"
CLOUD_INIT = f"127.0.1.1 {HOST} shop\n"
SETUP = """
ip link set lo up
mount --bind "$0/hosts" /etc/hosts
mount --bind "$0/resolv.conf" /etc/resolv.conf
mount -t tmpfs run /run
mkdir -p /run/systemd/resolve
echo nameserver 127.0.0.2 >/run/systemd/resolve/resolv.conf
exec "$@"
"""
CHECK = f"""
from pathlib import Path
from stackd.ingress.reachability import DnsNotReady, check_reachable
from tests.support.servers.pebble import name_server

# Like systemd-resolved, the stub repeats the hosts file.
with name_server("127.0.0.2", Path("none"), (), "192.0.2.1"), name_server("127.0.0.53", Path("none"), (), "127.0.1.1"):
    with name_server("127.0.0.3", Path("none"), (), "127.0.1.1"):
        try:
            check_reachable("{HOST}", "token", "answer", [ADDRESS], "http-01")
            print("reachable")
        except DnsNotReady as error:
            print(error.message)
"""


@pytest.mark.parametrize(
    ("hosts", "resolver", "address", "expected"),
    [
        (CLOUD_INIT, "127.0.0.2", "192.0.2.1", "reachable"),
        (CLOUD_INIT, "127.0.0.53", "192.0.2.1", "reachable"),
        (f"10.0.0.2 {HOST}\n{CLOUD_INIT}", "127.0.0.2", "10.0.0.2", "reachable"),
        (CLOUD_INIT, "127.0.0.2", "192.0.2.9", "resolves to 192.0.2.1, but this cluster is at 192.0.2.9"),
        (CLOUD_INIT, "127.0.0.3", "192.0.2.1", "remove the name from each manager's /etc/hosts"),
    ],
)
def test_check_before_an_order_looks_past_the_hosts_file(tmp_path, pytestconfig, hosts, resolver, address, expected):
    (tmp_path / "hosts").write_text(hosts)
    (tmp_path / "resolv.conf").write_text(f"nameserver {resolver}\n")
    script = CHECK.replace("ADDRESS", repr(address))
    command = ["unshare", "--net", "--mount", "sh", "-ec", SETUP, tmp_path, sys.executable, "-c", script]
    assert expected in subprocess.check_output(command, cwd=pytestconfig.rootpath, text=True)
