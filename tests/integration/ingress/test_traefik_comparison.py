"""Sends the same requests to the real Traefik and to stackd's proxy, which have read the same random labels."""

from __future__ import annotations

import base64
import json
import subprocess
import time
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection

import pytest
from msgspec.structs import replace

from tests.support.builders.routes import NODE, RoutedCluster, labelled
from tests.support.servers.ingress_proxy import TASK, EchoHandler, ingress_proxy
from tests.support.stack_files.traefik_labels import ODD_PATHS, OFFICE, PORTS, REQUESTS, STRANGER, Request, label_set

pytestmark = pytest.mark.needs("root", "net", "haproxy", "traefik")

LONG = (pytest.mark.long, pytest.mark.timeout(1200))  # it needs two minutes of CPU time
TRAEFIK_PORT, DOCKER_PORT = 8000, 2375
DEFAULT_RULE = "Host(`{{ normalize .Name }}.test`)"
READY = {"ready": {"traefik.enable": "true", "traefik.http.services.ready.loadbalancer.server.port": str(PORTS[0])}}


@contextmanager
def traefik(proxy, services):
    """Run Traefik beside the proxy, with a mock of Docker's API that has one container for each service."""

    class Docker(EchoHandler):
        def do_GET(self) -> None:
            *_, name, last = self.path.partition("?")[0].split("/")
            body = [{"Id": one} for one in services] if name == "containers" else {"ApiVersion": "1.44", "Version": "25.0.0"}
            if last == "json" and name in services:
                body = {
                    "Id": name,
                    "Name": f"/shop_{name}",
                    "State": {"Running": True, "Status": "running"},
                    "Config": {"Labels": services[name]},
                    "NetworkSettings": {"Networks": {"front": {"IPAddress": TASK.address}}},
                }
            self.answer(200, json.dumps(body), ("Api-Version", "1.44"))

    proxy.start_task("127.0.0.1", DOCKER_PORT, Docker)
    options = [
        f"--entrypoints.web.address=127.0.0.1:{TRAEFIK_PORT}",
        f"--providers.docker.endpoint=tcp://127.0.0.1:{DOCKER_PORT}",
        f"--providers.docker.defaultrule={DEFAULT_RULE}",
        "--providers.docker.watch=false",
        "--global.checknewversion=false",
    ]
    with (
        (proxy.folder / "traefik.log").open("w") as log,
        subprocess.Popen([*proxy.enter, "traefik", *options], stdout=log) as process,
    ):
        try:
            deadline = time.monotonic() + 60
            while not proxy.inside(is_ready):
                assert time.monotonic() < deadline, (proxy.folder / "traefik.log").read_text()
                time.sleep(0.1)
            yield
        finally:
            process.kill()


def is_ready() -> bool:
    with suppress(ConnectionError):
        return answers(TRAEFIK_PORT, "shop-ready.test", [Request("/", OFFICE, "")]) != [None]
    return False


def answers(port, host, requests):
    """Return what the task saw of each request, or None if the proxy kept it from the task."""
    found = []
    with ExitStack() as stack:
        clients = {
            one: stack.enter_context(closing(HTTPConnection("127.0.0.1", port, 30, (one, 0)))) for one in (OFFICE, STRANGER)
        }
        for path, client, user in requests:
            login = {"Authorization": f"Basic {base64.b64encode(f'{user}:secret'.encode()).decode()}"} if user else {}
            clients[client].request("GET", path, headers={"Host": host, **login})
            response = clients[client].getresponse()
            body = response.read()
            if response.status != 200:
                clients[client].close()
                found.append(None)
                continue
            seen = json.loads(body)
            found.append((seen["port"], seen["path"], *map(seen["headers"].get, ("host", "x-forwarded-prefix", "x-test"))))
    return found


def as_deployed(services):
    """Return the routes that an entry node receives for these services, and the warnings."""
    shop = RoutedCluster()
    shop.set_default_rule(DEFAULT_RULE)
    shop.deploy(**{name: labelled(labels) for name, labels in services.items()})
    sites = (site for message in shop.table.messages(NODE) for site in message.sites)
    routes = [replace(site, service="web", secure=False, servers=(TASK,)) for site in sites]
    return routes, [*shop.warnings().splitlines(), *shop.problems()]


@pytest.mark.parametrize("seeds", [range(40), pytest.param(range(40, 540), marks=LONG)], ids=["sample", "500"])
def test_stackd_serves_nothing_that_traefik_refuses_and_warns_of_other_differences(seeds, tmp_path) -> None:
    sets = {f"h{seed}.test": label_set(seed) for seed in seeds} | {"shop-ready.test": READY}
    deployed = {host: as_deployed(services) for host, services in sets.items()}
    wrong, counts = {}, Counter()
    with ingress_proxy(tmp_path) as proxy, traefik(proxy, {name: one for set_ in sets.values() for name, one in set_.items()}):
        proxy.start_task(TASK.address, PORTS[1])
        proxy.serve(*(route for routes, _ in deployed.values() for route in routes))
        for host, (_, warnings) in deployed.items():
            both = proxy.inside(lambda host=host: [answers(port, host, REQUESTS) for port in (TRAEFIK_PORT, 80)])
            counts["sets without a warning"] += not warnings
            for request, theirs, ours in zip(REQUESTS, *both, strict=True):
                counts["different" if theirs != ours else "served alike" if ours else "refused alike"] += 1
                if (ours and not theirs) or (theirs != ours and not warnings and request.path not in ODD_PATHS):
                    wrong.setdefault(host, f"{host} {request}: Traefik {theirs}, stackd {ours}")
    print(dict(counts))
    assert not wrong, "\n".join(wrong.values())
    assert counts["sets without a warning"] > len(sets) / 5
    assert min(counts["served alike"], counts["refused alike"]) > len(sets) * len(REQUESTS) / 5
