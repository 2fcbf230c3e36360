"""Disk usage, log limits and the removal of images."""

import re

import pytest

from tests.manual.machines import operator_of, type_until, web_stack
from tests.manual.pages import Page
from tests.manual.reader import stand_in

PAGE = Page("operations/nodes.md")


@pytest.mark.needs("docker")
@PAGE.followed("Disk space", "Logs", "Images on nodes", "Pushed images")
def test_disks_are_shown_logs_are_limited_and_unused_images_are_removed(tmp_path):
    def push(name):
        (tmp_path / "image.tar").write_bytes(stand_in(name, Env=[f"NAME={name}"]))
        user.type("stackd image push --file image.tar")

    with operator_of(tmp_path, docker=True) as user:
        engine = user.manager.engine
        assert re.search(r"DISK.*\d+%", user.follow(PAGE["Disk space"], 0), re.DOTALL)
        assert "free" in user.follow(PAGE["Disk space"], 1)

        push("nginx:1.27")
        stack = PAGE["Logs"].yaml
        stack["services"]["web"]["image"] = "nginx:1.27"
        user.type(f"stackd apply -f {user.write('shop.yaml', stack)}")
        (container,) = user.manager.containers()
        assert engine.inspect(container)["HostConfig"]["LogConfig"]["Config"] == {"max-size": "50m", "max-file": "5"}

        push("web:1")
        user.image("own:1")
        user.type(f"stackd apply -f {user.write('old.yaml', web_stack())}; stackd stack rm old")
        type_until(user, PAGE["Images on nodes"].command(), "web")
        assert set(engine.docker("images", "--format", "{{.Repository}}").split()) == {"nginx", "own"}

        push("shop/web:1.3")
        assert "shop/web" in user.follow(PAGE["Pushed images"], 0)
        assert "pushed images are kept for" in user.follow(PAGE["Pushed images"], 1, 2)
        assert "shop/web" not in user.follow(PAGE["Pushed images"], 0)
