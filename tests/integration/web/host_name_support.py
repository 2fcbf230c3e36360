"""Reaches the dashboard under its HTTPS host name, through a cluster's entry node."""

import subprocess

from tests.support.clients.browser import Browser

URL = "https://ui.team.test"


def run(node, *command):
    done = node.cli(*command)
    assert done.code == 0, f"{done.err}\n{node.report()}"
    return done


def status_of(entry, path="/", cookie=""):
    name = ("--resolve", f"ui.team.test:443:{entry.host_of.address}", "--noproxy", "*", "-H", f"Cookie: {cookie}")
    command = [*entry.host_of.enter, "curl", "-skm", "20", "-o", "/dev/null", "-w", "%{http_code}", *name, URL + path]
    return int(subprocess.run(command, capture_output=True, check=False).stdout)


def trusting_browser(home, root, entry, host=None):
    (store := home / ".pki" / "nssdb").mkdir(parents=True)
    subprocess.run(["certutil", "-d", f"sql:{store}", "-Aa", "-t", "C,,", "-n", "stackd"], input=root.encode(), check=True)
    names = (f"--host-resolver-rules=MAP *.team.test {entry.host_of.address}, MAP * ~NOTFOUND", "--no-proxy-server")
    return Browser(home / "browser", enter=(*(host or entry.host_of).enter, "env", f"HOME={home}"), more=names)
