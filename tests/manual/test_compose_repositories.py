"""A repository of Compose files becomes a source, with the data of its checkout."""

import json

import pytest

from tests.manual.machines import operator_of
from tests.manual.pages import Page
from tests.support.builders.sources import Repository

PAGE = Page("guides/launch.md")


@pytest.mark.needs("git", "docker")
@PAGE.followed("Inspect the repository", "Copy existing data", "Deploy the repository")
def test_a_compose_repository_is_imported_completed_and_deployed_with_its_data(tmp_path):
    ghost = {"image": "web:1", "env_file": "secrets.env", "networks": ["proxy"], "volumes": [PAGE.quoted("./content:")]}
    ghost["restart"] = "always"
    whoami = {"image": "web:1", "deploy": {"placement": {"constraints": ["node.role == manager"]}}}
    files = {
        ".gitignore": "secrets.env\nposts\n",
        "blog/compose.yaml": json.dumps({"services": {"ghost": ghost}, "networks": {"proxy": {"external": True}}}),
        "blog/secrets.env": "PASSWORD=swordfish\n",
        "blog/content/posts": "first post\n",
        "whoami/compose.yaml": json.dumps({"services": {"web": whoami}}),
    }
    Repository(tmp_path / "homelab").commit(files)
    with operator_of(tmp_path, docker=True) as user:
        user.image("web:1")
        user.type("git init --bare homelab.git; cd homelab; git remote add origin ~/homelab.git; git push -u origin main")
        printed = user.follow(PAGE["Inspect the repository"])
        user.type(printed[printed.index("# Create") : printed.index("# To bring existing data")])
        user.follow(PAGE["Copy existing data"])
        user.follow(PAGE["Deploy the repository"], words={"https://git.example.org": tmp_path})
        user.manager.converged("blog_ghost", "whoami_web")
        assert user.type("stackd exec blog_ghost cat /var/lib/ghost/content/posts") == "first post\n"
        assert "PASSWORD=swordfish" in user.type("stackd exec blog_ghost env")
        assert "swordfish" not in user.type("git log -p")
