"""The pin and the group that 1.2 gave a service for its cache folder stay until the stack's next deployment."""

import json
import shutil

import pytest

from tests.released.life import run
from tests.support.hosts.node import STACKD, running_node
from tests.support.images.archives import busybox_image, docker_archive

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "git")]


def a_stack(cache, **keys):
    web = {"image": "app:1", "command": ["sleep", "999"], "stop_grace_period": "0s", "volumes": [f"{cache}:/cache"]}
    return json.dumps({"x-stackd": {"defaults": "1.2", "dialect": "compose"}, "services": {"web": web | keys}})


@pytest.mark.parametrize("release", ["af0cc85"], indirect=True)
def test_upgrade_deploys_nothing_and_the_next_deployment_frees_the_folder(release, tmp_path):
    with running_node("process", None, started=False) as node:

        def pinning():
            copies = json.loads(node.cli("volume", "ls", "-o", "json").out)["items"]
            return sorted(copy["name"].rpartition("/")[2] for copy in copies if copy["pins_tasks"])

        def pids():
            return [task.pid for name in ("home_web", "shop_web") for task in node.tasks(name)]

        node.program = release.program
        node.start().load_image(busybox_image(form=docker_archive, name="app:1"))
        run(node, "cluster", "update", "--allow-add", "host")
        node.write("home.yaml", a_stack(tmp_path / "watched"))
        file = tmp_path / "shop.yaml"
        file.write_text(a_stack(tmp_path / "applied"))
        run(node, "apply", "-f", file)
        node.converged("home_web")
        before = pids()
        node.stop()

        node.program = STACKD
        node.start()
        node.eventually(lambda: "logs_and_caches" in node.cli("plan", "-f", file).out, "the plan shows the change")
        run(node, "sync")
        assert pinning() == ["applied", "watched"]

        run(node, "apply", "-f", file)
        node.write("home.yaml", a_stack(tmp_path / "watched", deploy={"labels": {"team": "web"}}))
        node.eventually(lambda: not pinning(), "no folder pins its task")
        assert pids() == before

        shutil.rmtree(tmp_path / "applied")
        run(node, "restart", "shop_web")
        assert (tmp_path / "applied").is_dir()
