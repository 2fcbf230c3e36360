"""For each ordinary mistake, the first screen of `stackd apply` names the cause, on both executors."""

from __future__ import annotations

import itertools
import json
import re
import socket
import subprocess
import urllib.request
from contextlib import ExitStack

import pytest

from tests.integration.node.conftest import DOCKER, IMAGE, PROCESS
from tests.support.hosts.node import free_port, running_node
from tests.support.images.archives import docker_archive
from tests.support.images.rootfs import python_archive

SCREEN_LINES, SCREEN_COLUMNS = 24, 120


def sh(script):
    return {"command": ["sh", "-c", script]}


def python(code):
    return {"command": ["python3", "-c", code]}


def serve(address):
    return {"command": ["httpd", "-f", "-p", address]}


def check(test, **options):
    return {"healthcheck": {"test": test, "interval": "1s", "start_period": "5m", **options}}


def route(port):
    return {"x-stackd": {"route": f"shop.test:{port}"}}


HOG = "x=a; while :; do x=$$x$$x; done"
SMALL = {"deploy": {"resources": {"limits": {"memory": "16M"}}}}
JOB = {"deploy": {"mode": "replicated-job"}}

MISTAKES = {
    # The file
    "misspelled-key": ({"enviroment": {"A": "1"}}, 'did you mean "environment"'),
    "unset-variable": ({"environment": {"A": "${NO_SUCH_PASSWORD:?}"}}, '"NO_SUCH_PASSWORD" must be set'),
    "missing-env-file": ({"env_file": "prod.env"}, '"prod.env" not found'),
    "undefined-secret": ({"secrets": ["token"]}, r"error.*token"),
    "unknown-dependency": ({"depends_on": ["db"]}, r"(error|warning).*\bdb\b"),
    # The node
    "unmet-constraint": ({"deploy": {"placement": {"constraints": ["node.labels.gpu==yes"]}}}, "gpu"),
    "huge-reservation": (
        {"deploy": {"resources": {"reservations": {"memory": "900G"}}}},
        "can't be placed.*(memory|resources)",
    ),
    "job-without-room": (
        {"deploy": {**JOB["deploy"], "resources": {"reservations": {"cpus": "900"}}}},
        "insufficient resources",
    ),
    "port-in-use": ({"ports": ["TAKEN_PORT:80"]}, "already in use"),
    "missing-image": ({"image": "shop:typo", "pull_policy": "never"}, "shop:typo"),
    "unreachable-registry": ({"image": "127.0.0.1:CLOSED_PORT/shop:1"}, "refused"),
    "missing-bind-source": ({"volumes": [{"type": "bind", "source": "/srv/no-such-dir", "target": "/data"}]}, "no-such-dir"),
    # The command
    "unknown-command": ({"command": ["gunicron"]}, "gunicron.*not found"),
    "not-executable": ({"command": ["/etc/passwd"]}, "permission denied"),
    "unknown-user": ({"user": "app"}, "user.*app"),
    "missing-setting": (sh("echo DATABASE_URL is not set >&2; exit 1"), r"\| DATABASE_URL is not set"),
    "missing-module": (python("import flask"), "No module named 'flask'"),
    "error-above-the-end": (sh("python3 -c '{}[\"KEY\"]'; seq 40; exit 3"), "KeyError: 'KEY'"),
    "database-on-localhost": (sh("nc 127.0.0.1 5432"), "Connection refused"),
    "read-only-root": (sh("touch /app.pid") | {"read_only": True}, "Read-only file system"),
    "unwritable-directory": (sh("mkdir /var/cache") | {"user": "1000"}, "Permission denied"),
    "segmentation-fault": (sh("sh -c 'kill -SEGV $$$$'; exit $$?"), "SIGSEGV"),
    "daemonizes": ({"command": ["httpd", "-p", "8000"]}, "exited with code 0"),
    "prints-its-usage": (sh("echo usage: app serve"), r"\| usage: app serve"),
    "crash-without-restart": (
        sh("echo bad config; exit 2") | {"deploy": {"restart_policy": {"condition": "none"}}},
        "bad config",
    ),
    # Memory
    "out-of-memory": (sh(HOG) | SMALL, "memory limit of 16"),
    "out-of-memory-at-start": (sh(HOG) | SMALL | check("false"), "memory limit of 16"),
    "worker-killed-at-start": (sh(f"({HOG}); exec sleep 999") | SMALL | check("false"), "memory limit of 16"),
    "worker-killed": (sh(f"({HOG}); exec sleep 999") | SMALL, "memory limit is 16"),
    # The health check
    "check-wrong-path": (serve("8000") | check("wget -qO- http://127.0.0.1:8000/helth"), "health check: .*404 Not Found"),
    "check-wrong-port": (serve("8000") | check("wget -qO- http://127.0.0.1:80/"), "health check: .*Connection refused"),
    "check-without-curl": (check(["CMD", "curl", "localhost"]), "health check: .*curl.*not found"),
    "check-hangs": (check("sleep 99", timeout="1s"), "health check: .*(no answer within|exceeded timeout)"),
    "check-is-silent": (check("exit 1"), "health check: exit code 1, no output"),
    "check-gives-up": (check("echo not ready; false", start_period="0s", retries=1), "not ready"),
    "waits-for-a-database": (sh("echo waiting for db; exec sleep 999") | check("false", interval="30s"), r"\| waiting for db"),
    # Jobs
    "migration-fails": (sh("echo relation users exists; exit 1") | JOB, r"\| relation users exists"),
    "migration-hangs": (sh("echo waiting for a lock; exec sleep 999") | JOB, r"\| waiting for a lock"),
    # Ports
    "listens-on-loopback": (
        serve("127.0.0.1:8000") | route(8000),
        "listens on 127.0.0.1:8000, but the route needs 0.0.0.0:8000",
    ),
    "route-to-wrong-port": (serve("0.0.0.0:8000") | route(3000), "listens on 0.0.0.0:8000, but the route needs 0.0.0.0:3000"),
    "no-entry-node": (serve("8000") | route(8000), "no entry node"),
    "wrong-target": (serve("0.0.0.0:8000") | {"ports": ["FREE_PORT:80"]}, "but the published port needs 0.0.0.0:80 "),
    "nothing-listens": ({"ports": ["FREE_PORT:80"]}, "nothing listens on 0.0.0.0:80"),
}
SAMPLE = ("missing-setting", "out-of-memory", "listens-on-loopback")


@pytest.fixture(scope="module", params=[DOCKER, PROCESS])
def shared_node(request):
    engine = request.getfixturevalue("engine") if request.param == "docker" else None
    if engine is not None:
        engine.revive()
    with running_node(request.param, engine) as node:
        if engine is None:
            node.load_image(docker_archive(python_archive(), name=IMAGE))
        yield node


@pytest.fixture
def write_stack(shared_node):
    """Provide a function that writes a stack with the service `web`. The stack is removed after the test."""
    with ExitStack() as cleanup, socket.create_server(("", 0)) as taken, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        ports = {"TAKEN_PORT": taken.getsockname()[1], "CLOSED_PORT": closed.getsockname()[1], "FREE_PORT": free_port()}

        def write(name, service):
            web = {"image": IMAGE, "command": ["sleep", "999"], "stop_signal": "SIGKILL"} | service
            text = json.dumps({"x-stackd": {"executor": "container"}, "services": {"web": web}}, indent=2)
            path = shared_node.home / f"{name}.yaml"
            path.write_text(re.sub("|".join(ports), lambda found: str(ports[found[0]]), text))
            cleanup.callback(shared_node.cli, "stack", "rm", name, "--yes")
            return path

        yield write


@pytest.mark.parametrize("name", [pytest.param(name, marks=() if name in SAMPLE else pytest.mark.long) for name in MISTAKES])
def test_first_screen_of_apply_names_the_cause(shared_node, write_stack, name):
    service, cause = MISTAKES[name]
    path, screen = write_stack(f"s{list(MISTAKES).index(name)}", service), []
    with shared_node.cli_in_background("apply", "-f", path, "--timeout", "30s", stderr=subprocess.STDOUT) as apply:
        for line in itertools.takewhile(lambda line: "cli.wait.timeout" not in line, apply.stdout):
            screen.append(line)
            if re.search(cause, line, re.IGNORECASE):
                break
        else:
            pytest.fail(f"no {cause!r} in:\n{''.join(screen)}")
    assert sum(1 + len(line) // SCREEN_COLUMNS for line in screen) <= SCREEN_LINES


def test_task_with_a_failing_check_can_be_examined_and_repaired(shared_node, write_stack):
    node, service = shared_node, serve("8000") | {"ports": ["FREE_PORT:8000"], "deploy": {"update_config": {"monitor": "1ms"}}}
    path = write_stack("shop", service | check("wget -qO- http://127.0.0.1:8000/tmp/ready"))
    node.cli("apply", "-f", path, "--detach")
    node.until(lambda services: (one := services["shop_web"].problem) and "404" in one.failed_check, "the check has failed")
    assert [node.cli(*command).out.count("404 Not Found") for command in (["status"], ["why", "shop_web"])] == [1, 1]

    assert node.cli("exec", "shop_web", "touch", "/tmp/ready").code == 0
    (url,) = node.cli("apply", "-f", path, "-o", "json").json()["urls"]
    assert url["served"]
    with urllib.request.urlopen(f"{url['url']}/tmp/ready", timeout=10) as response:
        assert response.status == 200
    assert [one for one in node.status().problems if one.stack == "shop"] == []
