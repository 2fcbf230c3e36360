"""Traefik's Swarm provider discovers services by label through a node's `docker.sock`, and tracks their changes."""

from __future__ import annotations

import http.client
import shutil

import pytest

from tests.support.clients.docker_cli import DockerCommand
from tests.support.hosts.node import RunningNode, free_port

pytestmark = pytest.mark.needs("traefik")

IMAGE = "python:3-alpine"

STACK = """
version: "3.8"
services:
  traefik:
    image: {image}
    command:
      - /traefik
      - --providers.swarm.endpoint=unix:///var/run/docker.sock
      - --providers.swarm.exposedByDefault=false
      - --providers.swarm.network=shop_front
      - --providers.swarm.refreshSeconds=1
      - --entryPoints.web.address=:80
      - --log.level=INFO
      - --global.checkNewVersion=false
      - --global.sendAnonymousUsage=false
    ports: ["{port}:80"]
    volumes: ["{traefik}:/traefik:ro", "{socket}:/var/run/docker.sock"]
    networks: [front]
  page:
    image: {image}
    command: [sh, -c, "mkdir /www; hostname > /www/index.html; exec httpd -f -p 8080 -h /www"]
    stop_grace_period: 0s
    networks: [front]
    deploy:
      labels:
        traefik.enable: "true"
        traefik.http.routers.page.rule: Host(`shop.test`)
        traefik.http.services.page.loadbalancer.server.port: "8080"
networks: {{front: {{}}}}
"""


def test_traefik_discovers_services_by_label_and_tracks_their_changes(docker_node: RunningNode) -> None:
    node, port = docker_node, free_port()
    docker = DockerCommand(node)

    def fetch(host: str) -> str:
        """Return the response body for `host`, or "" if the request fails."""
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=5)
        try:
            connection.request("GET", "/", headers={"Host": host, "Connection": "close"})
            answer = connection.getresponse()
            return answer.read().decode().strip() if answer.status == 200 else ""
        except OSError:
            return ""
        finally:
            connection.close()

    def wait_for_backends(host: str, pages: int) -> None:
        """Wait until exactly `pages` different tasks respond for `host`."""
        node.eventually(lambda: len({fetch(host) for _ in range(2 * pages)} - {""}) == pages, f"{pages} answer for {host}")

    file = node.home / "stack.yml"
    place = {"traefik": shutil.which("traefik"), "socket": node.data / "docker.sock"}
    file.write_text(STACK.format(image=IMAGE, port=port, **place))
    docker(f"stack deploy --resolve-image never -c {file} shop")
    wait_for_backends("shop.test", 1)
    assert fetch("other.test") == ""

    docker("service scale --detach shop_page=3")
    wait_for_backends("shop.test", 3)
    by_address = "--label-add traefik.swarm.lbswarm=true"  # Traefik then uses the service's virtual IP, which picks a task
    docker(f"service update --detach {by_address} --label-add 'traefik.http.routers.page.rule=Host(`other.test`)' shop_page")
    node.eventually(lambda: fetch("other.test"), "the service answers by its new name")
    assert fetch("shop.test") == ""
    docker("service rm shop_page")
    node.eventually(lambda: not fetch("other.test"), "Traefik has forgotten the service")
