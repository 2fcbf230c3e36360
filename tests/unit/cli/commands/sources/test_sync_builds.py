"""Tests of what `stackd sync --build` gives to Docker and tells the cluster, with a script in place of Docker."""

from __future__ import annotations

import io
import os
import tarfile
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.api.content import SEND_CONTENT
from stackd.api.control.builds import BUILD_ORDERS, FAIL_BUILD, PUSH_BUILD, BuildOrder, BuildsRequest
from stackd.base.errors import StackdError
from stackd.cli.commands.sources.sync_builds import build_missing
from stackd.spec.builds.recipe import BuildSecret, EnvFile
from tests.support.builders.sources import Repository

pytestmark = pytest.mark.needs("git")

DOCKER = """#!/bin/sh
case $1 in
version) [ -z "$STOPPED" ] ;;
save) cat "$IMAGE" ;;
image) case $4 in own:1) echo '[{"RepoDigests": []}]' ;; *) exit 1 ;; esac ;;
pull) echo "$3" >> "$IMAGE.pulled" ;;
tag|rmi) echo "$@" >> "$IMAGE.names" ;;
build)
  cat "${3#--file=}" >> "$IMAGE.dockerfiles"
  case "$*" in *--pull*) echo everything >> "$IMAGE.pulled" ;; esac
  for context; do :; done
  if [ -e "$context/broken" ]; then echo "no such package"; exit 1; fi
  tar -czf "$IMAGE" -C "$context" .
  echo sha256:1 > "${2#--iidfile=}" ;;
esac
"""
"""An image is the compressed archive of its context."""


class Cluster:
    """Orders a build of each of the `stacks`, whose contexts have their names."""

    def __init__(self, commit, *stacks, **fields):
        self._orders = [
            BuildOrder(
                build=name, attempt=0, stack=name, services=name, commit=commit, context=name, dockerfile="Dockerfile", **fields
            )
            for name in stacks
        ]
        self._upload = b""
        self.bases = []
        self.images = {}
        self.failures = {}

    def call(self, method, request):
        if method is SEND_CONTENT:
            self._upload += request.data
        elif method is PUSH_BUILD:
            with tarfile.open(fileobj=io.BytesIO(self._upload)) as archive:
                self.images[request.build] = {file.name: archive.extractfile(file).read() for file in archive if file.isreg()}
        elif method is FAIL_BUILD:
            self.failures[request.build] = request.last_lines
        elif method is not BUILD_ORDERS:
            return SimpleNamespace()
        return SimpleNamespace(items=self._orders, bases=self.bases, arrived_bytes=len(self._upload), image="built")


@pytest.fixture
def repository(tmp_path, monkeypatch):
    (tmp_path / "docker").write_text(DOCKER)
    (tmp_path / "docker").chmod(0o755)
    repository = Repository(tmp_path / "repo")
    repository.commit({"Dockerfile": "", "shop/code": "1", "blog/broken": "", ".gitattributes": "code export-ignore"})
    monkeypatch.chdir(repository.path / "blog")
    return repository


def build(cluster, tmp_path, **variables):
    environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "IMAGE": str(tmp_path / "image"), **variables}
    build_missing(cluster, environment, [BuildsRequest(source="main")])


def test_the_commit_is_built_and_not_the_working_tree_and_a_failure_stops_only_its_stack(repository, tmp_path):
    cluster = Cluster(repository.git("rev-parse", "HEAD"), "blog", "shop")
    repository.commit({"shop/code": "not pushed"})
    (repository.path / "shop/.env").write_text("PASSWORD=1")
    with pytest.raises(StackdError, match="the build of blog has failed"):
        build(cluster, tmp_path)
    assert cluster.failures == {"blog": ("no such package",)}
    assert cluster.images == {"shop": {"./code": b"1"}}


def test_a_secret_that_the_caller_lacks_is_no_failure_of_the_commit(repository, tmp_path):
    secret = BuildSecret(id="token", key="token", variable="TOKEN", file="shop/.env.enc")
    inputs = {"secrets": (secret,), "withheld_files": (secret.file,), "env_file": EnvFile(path=".env", text="A=1")}
    cluster = Cluster(repository.commit({secret.file: "sealed"}), "shop", **inputs)
    with pytest.raises(StackdError, match="your own value"):
        build(cluster, tmp_path)
    assert not cluster.failures
    build(cluster, tmp_path, TOKEN="mine")
    assert cluster.images == {"shop": {"./code": b"1", "./.env": b"A=1"}}


def test_a_commit_of_another_user_is_fetched(repository, tmp_path, monkeypatch):
    repository.git("clone", "--quiet", ".", str(tmp_path / "clone"))
    cluster = Cluster(repository.commit({"shop/code": "2"}), "shop")
    monkeypatch.chdir(tmp_path / "clone")
    build(cluster, tmp_path)
    assert cluster.images == {"shop": {"./code": b"2"}}


@pytest.mark.parametrize(("first", "pulled"), [("own:1", "alpine:3"), ("debian:12", "everything")])
def test_a_rebuild_pulls_the_base_images_except_one_that_exists_only_here(repository, tmp_path, first, pulled):
    commit = repository.commit({"Dockerfile": f"FROM {first}\nCOPY --from=alpine:3 / /\n"})
    cluster = Cluster(commit, "shop", is_rebuild=True)
    build(cluster, tmp_path)
    assert (tmp_path / "image.pulled").read_text().split() == [pulled]
    assert list(cluster.images) == ["shop"]


def test_a_fault_of_this_machine_is_not_recorded_as_the_commits(repository, tmp_path):
    stopped = Cluster(repository.git("rev-parse", "HEAD"), "shop")
    with pytest.raises(StackdError, match="docker version failed"):
        build(stopped, tmp_path, STOPPED="yes")
    elsewhere = Cluster("f" * 40, "shop")
    with pytest.raises(StackdError, match="doesn't have it"):
        build(elsewhere, tmp_path)
    assert stopped.failures == elsewhere.failures == {}


def test_another_services_image_is_built_here_under_a_passing_name_and_is_not_pushed(repository, tmp_path):
    commit = repository.commit({"Dockerfile": "FROM shop-base\n", "base/Dockerfile": "FROM scratch\n"})
    cluster = Cluster(commit, "shop", bases=(("shop-base", "base"),))
    cluster.bases = [replace(cluster._orders[0], build="base", context="base", dockerfile="base/Dockerfile", bases=())]
    build(cluster, tmp_path)
    tagged, removed = (line.split()[-1] for line in (tmp_path / "image.names").read_text().splitlines())
    assert (tmp_path / "image.dockerfiles").read_text() == f"FROM scratch\nFROM {tagged}\n"
    assert removed == tagged
    assert list(cluster.images) == ["shop"]
