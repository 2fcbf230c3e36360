"""Tests of which base images `apply --build` builds, with a script in place of Docker."""

import os
from types import SimpleNamespace

import pytest

from stackd.cli.apply.build import build_images
from stackd.cli.stack_loading import Candidate, load_candidate
from stackd.cli.stack_selection import StackSelection
from stackd.gitops.trees.directory import DirectoryFiles
from tests.support.builders.sources import write

DOCKER = """#!/bin/sh
[ "$1" = image ] && echo '[{"Config": {}}]'
for word; do
  case $word in --iidfile=*) echo sha256:1 > "${word#*=}" ;; esac
done
"""


@pytest.fixture
def notes_of_build(tmp_path, monkeypatch):
    def run(context, files):
        stack = f"services: {{web: {{build: .}}, base: {{image: base, build: '{context}', profiles: [tools]}}}}"
        write(tmp_path, {"docker": DOCKER, "Dockerfile": "FROM base\n", "compose.yaml": stack, **files})
        (tmp_path / "docker").chmod(0o755)
        environment = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
        candidate = Candidate(DirectoryFiles(tmp_path), "compose.yaml", "compose.yaml", "shop")
        file, _ = load_candidate(candidate, StackSelection(()), environment, builds=True)
        notes = []
        build_images([file], environment, SimpleNamespace(note=notes.append))
        return notes

    monkeypatch.chdir(tmp_path)
    return run


def test_base_of_an_inactive_profile_is_built_first(notes_of_build):
    assert notes_of_build("base", {"base/Dockerfile": "FROM scratch\n"}) == ["Building shop_base", "Building shop_web"]


@pytest.mark.parametrize("context", ["absent", "submodule", "https://git.example.com/base.git"])
def test_inactive_base_that_is_not_checked_out_comes_from_docker(notes_of_build, context):
    warning, *builds = notes_of_build(context, {"submodule/.git": ""})
    assert "take all base images from Docker" in warning
    assert context in warning
    assert builds == ["Building shop_web"]
