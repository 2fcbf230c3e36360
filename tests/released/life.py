"""A scripted CLI session on one node, and the commands whose JSON output is recorded afterwards.

`record.py` runs the session with a release, and saves the data directory and the output. The compatibility test opens that
directory with the current code and expects the same output. The state must therefore be stable: every task has finished or
cannot be scheduled, or its service has no replicas.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from stackd.api.cluster import UPDATE_NODE, UpdateNodeRequest
from tests.support.hosts.cluster import ClusterNode
from tests.support.hosts.node import RunningNode

STACK = """\
name: shop
services:
  web:
    image: python:3-alpine
    command: ["sh", "-c", "exit 0"]
    environment: {GREETING: "${TAG}"}
    labels: {tier: front}
    ports: ["18080:80", {target: 53, published: 18053, protocol: udp, mode: host}]
    networks: {front: {aliases: [shop]}, common: {}}
    configs: [{source: site, target: /etc/site.conf, mode: 0440}, motd]
    secrets: [password, {source: key, target: shop.key}]
    volumes: ["data:/data", {type: tmpfs, target: /scratch}]
    healthcheck: {test: ["CMD", "true"], interval: 1s, retries: 2}
    deploy:
      replicas: 0
      labels: {team: shop}
      resources: {limits: {cpus: "0.5", memory: 64M}, reservations: {memory: 16M}}
      restart_policy: {condition: on-failure, delay: 2s, max_attempts: 3, window: 1m}
      update_config: {parallelism: 2, order: start-first, failure_action: rollback, monitor: 2s}
      rollback_config: {parallelism: 1}
  job:
    image: python:3-alpine
    command: ["sh", "-c", "echo done"]
    deploy: {mode: replicated-job, replicas: 2}
  nowhere:
    image: python:3-alpine
    command: ["sleep", "1000"]
    depends_on: [job]
    deploy: {placement: {constraints: ["node.labels.zone == nowhere"]}}
networks:
  front: {labels: {tier: front}}
  common: {external: true}
volumes: {data: {}}
configs:
  site: {content: "listen 80", labels: {tier: front}}
  motd: {external: true}
secrets:
  password: {content: "a secret of nobody"}
  key: {external: true}
"""

FAILING = """\
name: trial
services:
  once:
    image: python:3-alpine
    command: ["sh", "-c", "exit 3"]
    deploy: {restart_policy: {condition: none}}
"""

ON_HOST = "x-stackd: {executor: process}\n"
"""The session has no images."""

ON_HOST_LEVEL = 13
"""Releases from below this feature level were recorded without that line, so the files of their pages lack it too."""

PAGES: Mapping[str, Sequence[str]] = {
    "status": ("status",),
    "stacks": ("stack", "ls"),
    "stack-tasks": ("stack", "ps", "shop"),
    "stack-services": ("stack", "services", "shop"),
    "services": ("service", "ls"),
    "service-tasks": ("service", "ps", "shop_job", "trial_once"),
    "service": ("service", "inspect", "shop_web"),
    "nodes": ("node", "ls"),
    "node": ("node", "inspect", "node1"),
    "node-tasks": ("node", "ps", "node1"),
    "networks": ("network", "ls"),
    "network": ("network", "inspect", "shop_front"),
    "configs": ("config", "ls"),
    "config": ("config", "inspect", "motd"),
    "secrets": ("secret", "ls"),
    "secret": ("secret", "inspect", "shop_password"),
    "cluster": ("cluster", "info"),
    "settings": ("cluster", "update"),
    "authority": ("cluster", "ca", "info"),
    "users": ("cluster", "ca", "users"),
    "join-token": ("cluster", "join-token", "worker"),
    "audit": ("events", "--audit", "--limit", "1000"),
    "version": ("version", "--daemon"),
    "applied": ("apply", "--detach", "--yes", "-f", "shop.yaml"),
    "plan": ("plan", "--exit-code", "--show-values", "-f", "changed.yaml"),
    "validation": ("validate", "-f", "shop.yaml"),
    "rendered": ("config", "-f", "shop.yaml"),
    "error": ("service", "inspect", "nobody"),
    "error-usage": ("service", "ls", "--nonsense"),
    "errors-of-a-file": ("apply", "-f", "wrong.yaml"),
}
"""The commands whose JSON output is recorded, by their key in pages.json. File arguments refer to `FILES`."""

FILES = {
    "shop.yaml": STACK.replace("${TAG}", "welcome"),
    "changed.yaml": STACK.replace("${TAG}", "good bye"),
    "wrong.yaml": FAILING.replace("restart_policy:", "restart_polcy:"),
}


LABELS = 130
"""Number of node label updates in the session. Each adds a log entry, to produce a snapshot followed by several log
segments.
"""


def run_session(node: ClusterNode) -> None:
    """Run the commands that fill the node's data directory. Also write `ann.json` and `shop.backup` next to that directory."""
    run(node, "cluster", "init", "--listen-addr", node.address, "--advertise-addr", node.address)
    run(node, "cluster", "update", "--history", "3", "--cert-expiry", "2000h", "--default-addr-pool", "10.64.0.0/12")
    run(node, "network", "create", "--subnet", "10.9.0.0/16", "-l", "by=hand", "common")
    run(node, "config", "create", "-l", "by=hand", "motd", node.write("motd", "welcome\n"))
    run(node, "secret", "create", "key", node.write("key", "nobody's key\n"))
    for greeting in ("hello", "welcome"):
        shop = STACK.replace("${TAG}", greeting)
        files = (node.write("shop.yaml", shop + ON_HOST), node.write("trial.yaml", FAILING + ON_HOST))
        run(node, "apply", "--detach", "--yes", "-f", files[0], "-f", files[1])
        node.eventually(lambda: _is_stable(node), "all tasks have reached their final state")
    run(node, "cluster", "ca", "user", "ann", "--role", "deployer", "--expiry", "80000h", "--out", node.home / "ann.json")
    with node.client() as client:
        for number in range(LABELS):
            client.call(UPDATE_NODE, UpdateNodeRequest(name="node1", labels={"number": str(number)}))
    run(node, "cluster", "backup", node.home / "shop.backup")


def command_outputs(node: ClusterNode, level: int, names: Iterable[str] = PAGES) -> dict[str, Any]:
    """Run the named commands of `PAGES` on the data of a release of this level. Return each one's JSON and exit code."""
    line = ON_HOST if level >= ON_HOST_LEVEL else ""
    files = {name: node.write(name, text + line) for name, text in FILES.items()}
    outputs = {}
    for name in names:
        done = node.cli(*(files.get(word, word) for word in PAGES[name]), "-o", "json")
        outputs[name] = {"exit code": done.code, **json.loads(done.out or done.err)}
    return outputs


def run(node: RunningNode, *arguments: Any) -> str:
    """Run a stackd command, assert that it succeeds, and return its output."""
    done = node.cli(*arguments)
    assert done.code == 0, f"stackd {' '.join(map(str, arguments))}: {done}\n{node.report()}"
    return done.out


def _is_stable(node: ClusterNode) -> bool:
    services = ("shop_job", "trial_once", "shop_nowhere")
    return [{task.state for task in node.history(name)} for name in services] == [{"complete"}, {"failed"}, {"pending"}]
