"""Logs outlive their tasks, and resource usage is measured, on both executors."""

import json

from stackd.api.control.stats import HOST_STATS, STATS, StatsRequest
from stackd.api.rpc.method import Empty

STACK = """
x-stackd: {executor: auto}
services:
  NAME:
    image: python:3-alpine
    command: [sh, -c, "echo hello from NAME; echo 'Error in NAME' >&2; exec sleep 1000"]
    stop_grace_period: 0s
    logging: {driver: DRIVER}
"""

BUSY = """
x-stackd: {executor: auto}
services:
  busy:
    image: python:3-alpine
    command: [python3, -c, "held = b'x' * 50_000_000\\nwhile True: pass"]
    stop_grace_period: 0s
    deploy: {resources: {limits: {memory: 200M, cpus: "0.1"}}}
  idle:
    image: python:3-alpine
    command: [sleep, "1000"]
    stop_grace_period: 0s
"""


def deploy(node, name, driver="json-file"):
    node.write("shop.yaml", STACK.replace("NAME", name).replace("DRIVER", driver))
    node.until(lambda services: services.keys() == {f"shop_{name}"}, "only the new service exists")
    node.converged(f"shop_{name}")
    node.eventually(lambda: len(logs(node, f"shop_{name}")) == 2, "it has logged")


def logs(node, *arguments):
    lines = map(json.loads, node.cli("logs", "-o", "json", *arguments).out.splitlines())
    return [(line["task"], line["stream"], line["line"] or line["warning"]) for line in lines]


def test_logs_survive_renames_and_a_restart_until_the_retention_ends(node):
    deploy(node, "web")
    deploy(node, "api", driver="local")  # on Docker, only the API can read this format
    deploy(node, "app")
    node.eventually(lambda: len(list((node.data / "logs").glob("shop@*/*"))) == 2, "both logs are archived")
    node.stop()
    node.start()
    errors = [(f"shop_{name}.1", "stderr", f"Error in {name}") for name in ("web", "api", "app")]
    node.eventually(lambda: logs(node, "shop", "--grep", "^error", "-i") == errors, "the stack's logs are searched")
    assert sorted(logs(node, "shop_web")) == [errors[0], ("shop_web.1", "stdout", "hello from web")]
    assert logs(node, "shop", "--until", "1d") == []

    assert "kept for 1.0s" in node.cli("cluster", "update", "--log-retention", "1s", "--log-max-size", "5m").out
    node.eventually(lambda: "service.unknown" in node.cli("logs", "shop_web").err, "the old logs have expired")


def test_stats_show_the_largest_service_first_and_write_no_events(node):
    node.write("work.yaml", BUSY)
    node.converged("work_busy", "work_idle")

    def is_measured():
        with node.client() as client:
            tasks = [task for service in client.call(STATS, StatsRequest()).items for task in service.tasks]
        return len(tasks) == 2 and any(task.memory_bytes > 50_000_000 and task.cpu_percent for task in tasks)

    node.eventually(is_measured, "the node itself measures both tasks")
    busy, idle = node.cli("stats", "-o", "json").json()["items"]
    assert (busy["service"], busy["memory_limit_bytes"], busy["threads"] > 0) == ("work_busy", 200 << 20, True)
    assert (idle["service"], idle["tasks"], 0 < idle["memory_bytes"] < 50_000_000) == ("work_idle", 1, True)
    with node.client() as client:
        (host,) = client.call(HOST_STATS, Empty()).items
    assert host.busy_share > 0
    assert host.used_memory_bytes > busy["memory_bytes"]
    assert [event for event in node.events() if "usage" in event.message or "exec" in event.kind] == []
