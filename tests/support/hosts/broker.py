"""A stand-in for RabbitMQ, which keeps its queues in a folder that is named after its host."""

from __future__ import annotations

import os
import signal
from typing import Any

from tests.support.builders.spec import as_yaml
from tests.support.hosts.node import RunningNode
from tests.support.images.archives import docker_archive
from tests.support.images.rootfs import busybox_archive

_QUEUE = "/var/lib/rabbitmq/$(hostname)/queue"


class Broker:
    """The service `shop_broker`, with a named volume."""

    def __init__(self, node: RunningNode, **service: Any) -> None:
        self.node = node
        node.load_image(docker_archive(busybox_archive(), name="broker:1", Volumes={"/var/lib/rabbitmq": {}}))
        self._service = {
            "image": "broker:1",
            "command": ["sh", "-c", "mkdir -p /var/lib/rabbitmq/$$(hostname); exec sleep 900"],
            "volumes": ["queues:/var/lib/rabbitmq"],
            "stop_grace_period": "0s",
            "deploy": {"update_config": {"monitor": "100ms"}},
            **service,
        }

    def run(self, *arguments: Any) -> str:
        done = self.node.cli(*arguments)
        assert done.code == 0, done.out + done.err
        return done.out

    def release(self, version: int) -> None:
        service = {**self._service, "environment": {"VERSION": str(version)}}
        file = self.node.home / "shop.yaml"
        file.write_bytes(as_yaml({"name": "shop", "services": {"broker": service}, "volumes": {"queues": {}}}))
        self.run("apply", "-f", file)

    def shell(self, script: str) -> str:
        return self.run("exec", "shop_broker", "sh", "-c", script).strip()

    def publish(self, message: str) -> None:
        self.shell(f"echo {message} >> {_QUEUE}")

    def queue(self) -> list[str]:
        self.node.converged("shop_broker")
        return self.shell(f"touch {_QUEUE}; cat {_QUEUE}").split()

    def crash(self) -> None:
        (task,) = self.node.tasks("shop_broker")
        os.kill(task.pid, signal.SIGKILL)
        self.node.eventually(lambda: [new for new in self.node.tasks("shop_broker") if new.id != task.id], "it is replaced")
