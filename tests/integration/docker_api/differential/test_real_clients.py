"""Compares what Ansible and Prometheus make of stackd and of a real Swarm manager."""

from __future__ import annotations

import json
import os
import re
import subprocess
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.docker_api.differential import scenarios
from tests.integration.docker_api.differential.service_specs import a_spec
from tests.integration.docker_api.differential.transcript import Transcript
from tests.support.hosts.node import free_port

pytestmark = [pytest.mark.needs("docker", "net"), pytest.mark.long]

PLAYBOOK = """
- hosts: localhost
  gather_facts: false
  tasks:
    - {name: network, community.docker.docker_network: {name: net, driver: overlay, attachable: true, labels: {a: b}}}
    - {name: secret, community.docker.docker_secret: {name: key, data: x}}
    - {name: config, community.docker.docker_config: {name: page, data: x}}
    - name: service
      community.docker.docker_swarm_service:
        name: web
        image: busybox:1
        networks: [net]
        stop_grace_period: 10s
        restart_config: {condition: any, delay: 5s, window: 0s}
        update_config: {parallelism: 1, order: stop-first}
        publish: [{published_port: 8080, target_port: 80}]
        limits: {memory: 64M}
        secrets: [{secret_name: key, filename: /run/secrets/password}]
        configs: [{config_name: page, filename: app.conf}]
    - name: container
      community.docker.docker_container:
        {name: one, image: "busybox:1", command: [sleep, "9"], state: present, networks: [{name: net}]}
"""


@pytest.mark.needs("ansible")
def test_second_run_of_a_playbook_changes_no_more_than_on_swarm(servers, tmp_path):
    (tmp_path / "play.yml").write_text(PLAYBOOK)

    def changed_by_second_run(api):
        command = ["ansible-playbook", tmp_path / "play.yml"]
        environment = {**os.environ, "DOCKER_HOST": f"unix://{api.path}", "HOME": str(tmp_path), "LC_ALL": "C.UTF-8"}
        try:
            for _ in range(2):
                done = subprocess.run(
                    command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
                )
                assert done.returncode == 0, done.stdout + done.stderr
        finally:
            api.request("DELETE", "/containers/one")
            scenarios.clear(Transcript(api))
        return set(re.findall(r"TASK \[(\w+)\].*\nchanged", done.stdout))

    with ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(changed_by_second_run, servers)
    assert ours <= theirs


@pytest.mark.needs("prometheus")
def test_prometheus_discovers_the_same_targets(servers, tmp_path):
    """The tasks have no overlay and no ingress port, because Swarm needs IPVS to run those."""
    program = {"Container.Args": ["sleep", "1000"], "Container.StopGracePeriod": 0}
    ports = [{"TargetPort": 80, "PublishedPort": 8080}, {"TargetPort": 80, "PublishedPort": 8081}]
    exposed = {"Ports": [{"TargetPort": 80, "PublishedPort": 9100, "PublishMode": "host"}]}
    on_network = {"TaskTemplate.Networks": [{"Target": "net"}]}
    specs = [
        a_spec("published", EndpointSpec={"Ports": ports[:1]}),
        a_spec("both", EndpointSpec={"Ports": ports[1:]}, **on_network),
        a_spec("inner", **on_network),
        a_spec("exporter", Mode={"Global": {}}, EndpointSpec=exposed, **program),
    ]

    def targets(api):
        t, port = Transcript(api), free_port()
        t.api.done("POST", "/networks/create", {"Name": "net", "Driver": "overlay"})
        scenarios.set_availability(t, "active")
        for spec in specs:
            api.done("POST", "/services/create", spec)
        t.wait(lambda: api.get("/tasks", filters={"service": ["exporter"]})[0]["Status"]["State"] == "running")
        roles = ("nodes", "services", "tasks")
        sources = [{"host": f"unix://{api.path}", "role": role} for role in roles]
        drop = [{"action": "drop", "regex": ".*"}]  # discovery only: nothing is scraped
        file = tmp_path / f"{port}.json"
        file.write_text(
            json.dumps(
                {
                    "scrape_configs": [
                        {"job_name": one["role"], "dockerswarm_sd_configs": [one], "relabel_configs": drop} for one in sources
                    ]
                }
            )
        )
        options = [
            f"--config.file={file}",
            f"--storage.tsdb.path={tmp_path / str(port)}",
            f"--web.listen-address=127.0.0.1:{port}",
        ]

        def discovered():
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/api/v1/targets", timeout=10) as response:
                found = [one["discoveredLabels"] for one in json.load(response)["data"]["droppedTargets"]]
            return found if {labels["job"] for labels in found} == set(roles) else None

        with subprocess.Popen(["prometheus", *options], stderr=subprocess.DEVNULL) as process:
            try:
                found = t.wait(discovered)
            finally:
                process.kill()
                scenarios.clear(t)
                scenarios.set_availability(t, "drain")
        names = ("job", "__meta_dockerswarm_service_name", "__meta_dockerswarm_network_name")
        return {(*map(labels.get, names), labels["__address__"].rpartition(":")[2]) for labels in found}

    with ThreadPoolExecutor() as pool:
        theirs, ours = pool.map(targets, servers)
    assert ours == theirs
