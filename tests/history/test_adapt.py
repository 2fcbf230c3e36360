"""Adapted files reach nothing of the machine, and still change when the originals do."""

import json

import pytest

from tests.history import stand_in
from tests.history.adapt import adapt_history
from tests.history.history_support import a_repository
from tests.history.repository import Repository

pytestmark = [pytest.mark.quick, pytest.mark.needs("git")]

GREEDY = """
services:
  web:
    image: web@sha256:0123456789abcdef
    entrypoint: [/scripts/own.sh]
    healthcheck: {test: /scripts/own.sh}
    post_start: [{command: /scripts/own.sh}]
    privileged: true
    network_mode: host
    networks: [outside]
    devices: [/dev/example]
    env_file: /example/variables
    x-stackd: {executor: process}
    volumes: ["/:/a", "../../../example:/b", "${HOME}/../..:/c", "~/d:/d", "disk:/e", "./scripts:/scripts:ro"]
networks: {outside: {external: true, name: host}}
volumes: {disk: {driver_opts: {type: none, o: bind, device: /example}}}
secrets: {key: {file: /example/key}}
"""


def adapt(tmp_path, *commits):
    repository = Repository(a_repository(tmp_path / "ops", *commits))
    return adapt_history(repository, "HEAD", 50, ["*compose.yml"], tmp_path / "host")


def document(tree):
    return json.loads(tree.files["shop/compose.yaml"].partition("\n")[2])


def test_a_stack_keeps_neither_its_programs_nor_its_access_to_the_host(tmp_path):
    [tree] = adapt(tmp_path, {"shop/compose.yml": GREEDY, "shop/scripts/own.sh": "echo own program"})
    web = document(tree)["services"]["web"]
    assert (web["entrypoint"], web["healthcheck"]) == (stand_in.ENTRYPOINT, stand_in.HEALTH_CHECK)
    for word in ("own", "privileged", "network_mode", "outside", "device", "x-stackd", '"/example'):
        assert word not in str(tree.files).replace(str(tmp_path), "")
    binds = [mount["source"] for mount in web["volumes"] if mount["type"] == "bind"]
    assert len(binds) == 5
    for source in binds:
        assert ".." not in source
        assert source.startswith((str(tmp_path / "host"), "./files/"))


def test_a_change_of_a_replaced_key_or_file_is_kept_and_other_commits_are_left_out(tmp_path):
    trees = adapt(
        tmp_path,
        {"shop/compose.yml": GREEDY, "shop/scripts/own.sh": "1"},
        {"shop/compose.yml": GREEDY.replace("privileged: true", "privileged: false")},
        {"README.md": "Shop"},
        {"shop/scripts/own.sh": "2"},
    )
    assert [tree.subject for tree in trees] == ["Commit 0", "Commit 1", "Commit 3"]
    assert document(trees[0]) != document(trees[1])


def test_a_file_that_cannot_be_adapted_is_listed_and_replaced(tmp_path):
    [tree] = adapt(tmp_path, {"shop/compose.yml": "services: {web: {privileged: true, volumes: 5}}"})
    assert list(tree.unadapted) == ["shop"]
    assert "privileged" not in tree.files["shop/compose.yaml"]
