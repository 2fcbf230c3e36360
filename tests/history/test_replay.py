"""A small history on a real cluster: healthy stacks pass beside a broken one, unless all stacks are reverted together."""

import pytest

from tests.history.__main__ import NEEDS, main
from tests.history.history_support import a_repository

pytestmark = [pytest.mark.long, pytest.mark.needs(*NEEDS), pytest.mark.timeout(900)]

SHOP = """
services:
  db: {image: "postgres:15", volumes: ["VOLUME:/var/lib/postgresql/data"], privileged: true}
volumes: {VOLUME: {}}
"""
BLOG = """
services:
  web:
    image: blog:TAG
    command: serve --name "${NAME}" $$HOME
    networks: [proxy]
    configs: [site]
    deploy: {replicas: 2, labels: [team=TEAM]}
networks: {proxy: {external: true}}
configs: {site: {file: site.conf}}
"""


def shop(volume):
    return {"shop/compose.yml": SHOP.replace("VOLUME", volume)}


def blog(tag, team="news"):
    return {"blog/compose.yml": BLOG.replace("TAG", tag).replace("TEAM", team)}


@pytest.fixture
def arguments(tmp_path):
    repository = a_repository(
        tmp_path / "ops",
        {**shop("data"), **blog("1"), "blog/site.conf": "one", "wiki/compose.yml": "services: {web: {image: wiki}}"},
        blog("2"),
        shop("renamed"),
        blog("2", team="sales"),
        {"blog/site.conf": "two"},
        {"wiki/compose.yml": None},
        blog("3", team="sales"),
    )
    return [str(repository), "--broken", "--logs", str(tmp_path / "logs")]


def test_healthy_stacks_are_deployed_beside_a_broken_and_a_waiting_one(arguments, capsys):
    code = main(arguments)
    output = capsys.readouterr().out
    assert code == 0, output
    assert "6 commits: 3 deployed, 3 refused, 0 unjudged, 0 with findings; 6 changes of services" in output


def test_a_revert_of_all_stacks_is_found(arguments, capsys):
    assert main([*arguments, "--revert-group", "all", "--last", "HEAD~5"]) == 1
    assert "reverted blog_web" in capsys.readouterr().out
