"""Runs the ingress proxy of the stackd on PYTHONPATH, with an HTTP and an HTTPS route, until standard input ends.

Its arguments are a folder and the task's port. It prints HAProxy's process ID, and must also work with stackd 1.2.
"""

from __future__ import annotations

import sys
from pathlib import Path

from stackd.ingress.haproxy_runtime import HaproxyRuntime
from tests.support.servers.ingress_proxy import a_route, ingress_proxy

if __name__ == "__main__":
    with ingress_proxy(Path(sys.argv[1])) as proxy:
        proxy.serve(a_route("localhost", port=int(sys.argv[2])), a_route("plain.test", port=int(sys.argv[2]), secure=False))
        print(HaproxyRuntime(proxy.folder).info()["Pid"], flush=True)
        sys.stdin.read()
