import re
import socket

import pytest

from tests.manual.pages import Page, shows
from tests.manual.reader import IDLE, reader_of
from tests.manual.surroundings import running, service

PAGE = Page("guides/everyday-commands.md")


@PAGE.followed("Read logs", "How long logs are kept", "Ship logs elsewhere", "See what uses CPU and memory")
@pytest.mark.needs("docker")
def test_logs_are_searched_shipped_and_kept_and_usage_is_shown(tmp_path):
    def is_shipped(pattern):
        user.type("stackd exec shop_web sh -c 'echo news > /proc/1/fd/1'")
        while not re.search(pattern, syslog.recv(65536).decode()):
            pass
        return True

    with (
        reader_of(tmp_path, docker=True) as user,
        user.manager.host_of.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as syslog,
    ):
        syslog.bind(("127.0.0.1", 514))
        syslog.settimeout(2)
        user.words["logs.example.org"] = "127.0.0.1"
        user.image("nginx:1.27", f"echo request timed out; for n in $(seq 30); do echo line $n.; done; {IDLE}")
        stack = PAGE["Ship logs elsewhere"].yaml
        stack["services"]["web"]["image"] = "nginx:1.27"
        stack["services"]["db"] = service("nginx:1.27", deploy={"resources": {"limits": {"memory": "1g"}}})
        user.write("shop.yaml", stack)
        user.type("stackd apply -f shop.yaml")

        with running(user, PAGE["Read logs"].command(0)) as output:
            user.until(lambda: "line 30." in output(), "the last lines are shown")
            assert output().count("line") == 20
            user.until(lambda: is_shipped(r"shop_web\.1\S+: news"), "the log driver sends a line")
            user.until(lambda: "news" in output(), "a new line is shown")
        assert "line" not in user.follow(PAGE["Read logs"], 1)
        with running(user, user.reworded(PAGE["Ship logs elsewhere", 1].command())):
            user.until(lambda: is_shipped(r' shop .*\{.*"node1".*news'), "logger sends a line as JSON")

        ((command, sample),) = PAGE["See what uses CPU and memory"].commands()
        table = user.type(command)
        assert shows(sample.splitlines()[0], table)
        assert re.search(r"shop_db +1 +[\d.]+% +[\d.]+ [KM]iB +1.0 GiB", table)

        assert shows("30 ... 5", user.follow(PAGE["How long logs are kept"]))
        user.type("stackd stack rm shop")
        user.until(lambda: not user.manager.containers(), "the containers are removed")
        found = user.follow(PAGE["Read logs"], 2).splitlines()
        assert [bool(re.search(r"\d\d:\d\d.*timed out", line)) for line in found] == [True, True]
