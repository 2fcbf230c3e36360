"""The README's way to a cluster that follows git. These hosts have no ssh, so the test joins them with a token.

tests/unit/project/test_documentation.py names the tests that run `make demo`, `make test` and `stackd launch`.
"""

import re

import pytest

from tests.manual.machines import type_until
from tests.manual.pages import Page
from tests.manual.reader import reader_of, serving
from tests.manual.surroundings import clone, push, running

README = Page("../README.md")
CLUSTER = "Run a cluster that follows git"


@pytest.mark.needs("git")
@README.followed(CLUSTER)
def test_two_hosts_follow_git_and_a_push_replaces_the_replicas_without_a_failed_request(tmp_path):
    with reader_of(tmp_path, 2, managers=0, environment={}) as user:
        first, second = user.cluster.nodes
        first.host_of.run("ip", "route", "add", "default", "via", second.host_of.address)  # `init` takes its address from it
        clone(user)
        user.write("ops/hello.yaml", README["stackd"])
        push(user)

        init = README[CLUSTER].command(0).replace("--server root@203.0.113.7 ", "")
        token = re.search(r"STKN-1-\S+", user.type(user.reworded(init)))[0]
        user.type(f"stackd cluster join --token {token} {first.host_of.address}", on=second)
        new_image = README.quoted("nginx:")
        user.image("nginx:1.27", serving("old", 80))
        user.image(new_image, serving("new", 80))
        user.manager.converged("hello_web")
        for node in (first, second):
            type_until(user, f"curl -sm 5 {node.host_of.address}:8080", "old")

        with running(user, f"while sleep 0.2; do curl -sSm 10 {second.host_of.address}:8080; done") as responses:
            user.write("ops/hello.yaml", README["stackd"], {"nginx:1.27": new_image})
            user.follow(README[CLUSTER, 1], 0)
            user.until(lambda: user.images("hello_web") == [new_image] * 3, "the push alone replaces all replicas")
            user.manager.converged("hello_web")
            assert set(responses().splitlines()) == {"old", "new"}
        assert user.type("git rev-parse --short HEAD").strip() in user.follow(README[CLUSTER, 1], 1)


@README.followed("Deploy without git")
def test_the_stack_file_is_applied_without_git(tmp_path):
    with reader_of(tmp_path) as user:
        user.image("nginx:1.27", serving("welcome", 80))
        user.write("hello.yaml", README["stackd"])
        user.follow(README["Deploy without git"])
        assert user.images("hello_web") == ["nginx:1.27"] * 3
        assert user.get(f"{user.manager.host_of.address}:8080") == "welcome"
