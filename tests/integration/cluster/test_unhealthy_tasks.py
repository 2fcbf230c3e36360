"""`x-stackd.unhealthy: keep` moves requests away from an unhealthy task, on every path and with both executors."""

import pytest

from tests.manual.machines import task_ids, web_stack
from tests.manual.reader import reader_of, serving

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "haproxy"), pytest.mark.timeout(600)]

PATHS = {
    "published port": "sh -c 'for i in $(seq 16); do curl -sm3 ADDRESS:8080 || echo failed; done'",
    "route": "sh -c 'for i in $(seq 16); do curl -sm3 -H Host:web.test ADDRESS || echo failed; done'",
    "virtual IP": "stackd exec shop_web.1 sh -c 'for i in $(seq 16); do wget -qO- web:8000 || echo failed; done'",
}


@pytest.mark.parametrize("docker", [False, pytest.param(True, marks=pytest.mark.needs("docker"))])
def test_requests_avoid_an_unhealthy_task_unless_all_are_unhealthy(tmp_path, docker):
    check = {"test": ["CMD-SHELL", "test ! -e /tmp/sick"], "interval": "1s", "retries": 2}
    extension = {"x-stackd": {"unhealthy": "keep", "route": {"host": "web.test", "port": 8000, "tls": "off"}}}
    stack = web_stack(hostname="{{.Task.Slot}}", healthcheck=check, ports=["8080:8000"], deploy={"replicas": 2}, **extension)
    with reader_of(tmp_path, 2, docker=docker) as user:

        def until_answered_by(*slots):
            for path, command in PATHS.items():
                line = command.replace("ADDRESS", user.manager.host_of.address)
                user.until(lambda line=line: set(user.type(line).split()) == set(slots), f"the {path} leads to {slots}")

        user.image("web:1", serving("$(hostname)"))
        user.type(f"stackd node update --entry on node1 && stackd apply -f {user.write('shop.yaml', stack)}")
        tasks = task_ids(user)
        user.type("stackd exec shop_web.1 touch /tmp/sick")
        until_answered_by("2")
        user.type("stackd exec shop_web.2 touch /tmp/sick")
        until_answered_by("1", "2")
        user.type("stackd exec shop_web.1 rm /tmp/sick")
        until_answered_by("1")
        assert task_ids(user) == tasks
