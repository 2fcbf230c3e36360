"""The stack that the cases deploy, and what its processes show on the host."""

import json
from pathlib import Path

IMAGE = "shop/web:1"

_SERVE = "echo release $$RELEASE | tee /tmp/index.html; exec httpd -f -p 8000 -h /tmp"


def a_service(release="1", *, replicas=1, update=None, **keys):
    """Return a service that prints its release, and serves that line on port 8000."""
    return {
        "image": IMAGE,
        "command": ["sh", "-c", _SERVE],
        "environment": {"RELEASE": release},
        "stop_signal": "SIGKILL",
        "deploy": {
            "replicas": replicas,
            "update_config": {"monitor": "1ms", "parallelism": 0} | (update or {}),
            "rollback_config": {"monitor": "1ms", "parallelism": 0},
        },
    } | keys


def a_stack(services, **sections):
    return json.dumps({"x-stackd": {"executor": "container"}, "services": services} | sections, indent=2)


def write_shop(release="1", **keys):
    """Write shop.yaml, whose only service is `shop_web`."""
    Path("shop.yaml").write_text(a_stack({"web": a_service(release, **keys)}))


def running(node, service="shop_web"):
    return {task.id for task in node.running_tasks(service)}


def releases(node, service="shop_web"):
    """Return the variable RELEASE of each process that runs for the service, as the kernel has it."""
    environments = (Path(f"/proc/{task.pid}/environ").read_text().split("\0") for task in node.running_tasks(service))
    return [
        variable.removeprefix("RELEASE=") for found in environments for variable in found if variable.startswith("RELEASE=")
    ]


def file_in_task(node, path, service="shop_web"):
    """Return the path under which the host sees a file of the service's only task."""
    (task,) = node.running_tasks(service)
    return Path(f"/proc/{task.pid}/root{path}")
