"""A repository with only a Dockerfile is launched, grows, and is launched again. This follows docs/guides/launch.md."""

import json

import pytest

from tests.support.builders.sources import write
from tests.support.hosts.laptop import laptop_with_servers
from tests.support.stack_files.untidy_shop import FILES
from tests.support.stack_files.untidy_sites import HOME_FILES

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs("root", "net", "docker", "busybox", "git", "gitea", "sshd", "haproxy", "docker-compose"),
    pytest.mark.timeout(900),
]

ADDED = """\
services:
  cache: {image: "store:1", command: [sleep, "1000"], init: true, ports: ["6379:6379"]}
  worker: {build: ., command: [sleep, "1000"], init: true, volumes: [".:/app"]}
"""


def test_dockerfile_is_launched_and_later_services_are_named_once_and_settled(tmp_path):
    with laptop_with_servers(tmp_path, 1) as laptop:

        def said(command):
            return " ".join(laptop.run(command).split())

        write(laptop.home, HOME_FILES)
        laptop.create_repository("shop", {path: text for path, text in FILES.items() if "compose" not in path})
        launch = f"{laptop.launch_command()} --yes --token-file ~/token --env-file ~/live.env --domain shop.test"
        launch += " --answer web.port=8000 --answer web.keep=www/uploads"
        laptop.run(launch)
        assert laptop.run("git status --short && docker-compose config -q") == ""
        assert "live-key" in laptop.run(laptop.curl("shop.test", "settings"))
        laptop.run("stackd exec shop_web sh -c 'printf picture >www/uploads/a'")

        write(laptop.folder, {"compose.yaml": (laptop.folder / "compose.yaml").read_text().replace("services:\n", ADDED)})
        push = "git commit -qam Grow && git push -q && stackd sync shop --wait"
        for command in ("stackd validate --git -f .", "stackd plan -f .", push):
            output = said(command)
            for point in ("start cache again", "without the mount .:/app", "`- cache:6379`"):
                assert output.count(point) == 1, output
        assert "start cache again" in said("stackd status")
        assert "need a decision" not in said(f"printf two >www/index.html && {push}")

        assert "worker.written:/app" in laptop.run(f"{launch} --answer worker.keep:/app=reports", code=3)
        assert "need a decision" not in said(f"{launch} --answer worker.keep:/app=none")
        said(f"printf three >www/index.html && {push}")
        assert laptop.run("stackd exec shop_worker cat www/index.html") == "three"
        assert laptop.run(laptop.curl("shop.test", "uploads/a")) == "picture"
        assert json.loads(laptop.run(f"{launch} -o json 2>/dev/null"))["steps"] == []
