"""The runtime API client when HAProxy rejects a command."""

from __future__ import annotations

from pathlib import Path

from stackd.ingress.desired_state import IngressRoute, NodeIngress
from stackd.ingress.haproxy_runtime import HaproxyRuntime


class RejectingProxy(HaproxyRuntime):
    """Fake HAProxy that stores routes, except those of `bad.test`."""

    routes = ""

    def _send(self, command: str) -> str:
        if command == "show info":
            return "Version: 3.0.11"
        if command.startswith("show"):
            return self.routes if command.endswith("routes.map") else ""
        added = [one.split(maxsplit=3)[3] for one in command.split("; ") if "routes.map" in one]
        self.routes += "".join(f"0x1 {one}\n" for one in added if "bad.test" not in one)
        return "Out of memory." if "bad.test" in command else ""


def test_route_rejected_by_haproxy_is_reported_and_later_command_batches_still_run(tmp_path: Path) -> None:
    hosts = ["bad.test", *(f"h{number}.test" for number in range(300))]
    proxy = RejectingProxy(tmp_path)
    sites = tuple(IngressRoute(host=host, path="/", service="web", port=80) for host in hosts)
    assert proxy.apply(NodeIngress(ports=(80, 443), sites=sites)).startswith("'bad.test/' of web (other routes are served)")
    assert len(proxy.routes.splitlines()) == 300
