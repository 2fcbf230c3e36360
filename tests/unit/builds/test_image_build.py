"""Tests of the commands that every kind of build gives to Docker, with a script in its place."""

import pytest

from stackd.base.errors import StackdError
from stackd.builds.image_build import BuildPlan, ImageBuild
from stackd.spec.document import BuildDocument

OLD = "sha256:" + "1" * 64

DOCKER = f"""#!/bin/sh
case $1 in
--version) echo "Docker version ${{VERSION:-28}}.0" ;;
image) case $4 in
  own:1) echo '[{{"RepoDigests": []}}]' ;;
  pulled:1) echo '[{{"RepoDigests": ["pulled@{OLD}"], "Os": "linux", "Architecture": "amd64"}}]' ;;
  unsure:1) echo '[{{"RepoDigests": ["unsure@{OLD}"], "Descriptor": {{"size": 1}}, "Os": "linux", "Architecture": "amd64"}}]' ;;
  *) exit 1 ;;
  esac ;;
pull) echo "$@"; [ -z "$OFFLINE" ] ;;
build) echo sha256:1 >"${{2#--iidfile=}}"; /bin/cat "${{3#--file=}}"*; shift 3; echo "buildkit=$DOCKER_BUILDKIT $*" ;;
esac
"""


@pytest.fixture
def build(tmp_path):
    """Provide a function that builds a Dockerfile, and returns the lines of output."""
    (tmp_path / "docker").write_text(DOCKER)
    (tmp_path / "docker").chmod(0o755)

    def run(dockerfile="", variables=(), **fields):
        (tmp_path / "Dockerfile").write_text(dockerfile)
        fields.setdefault("section", BuildDocument())
        plan = BuildPlan(subject="web", context=str(tmp_path), dockerfile=str(tmp_path / "Dockerfile"), **fields)
        lines = []
        ImageBuild(plan, {"PATH": str(tmp_path), **dict(variables)}, lines.append).run()
        return lines

    return run


@pytest.mark.parametrize(
    ("variables", "network", "chosen"),
    [
        ({"VERSION": "20"}, "", "1"),
        ({"VERSION": "20", "DOCKER_BUILDKIT": "0"}, "", "0"),
        ({"VERSION": "20"}, "only-the-classic-builder-joins-this", ""),
        ({"VERSION": "28"}, "", ""),
    ],
)
def test_buildkit_is_switched_on_only_where_that_cannot_break_the_build(build, variables, network, chosen):
    assert build(variables=variables, section=BuildDocument(network=network))[-1].startswith(f"buildkit={chosen} ")


def test_a_rebuild_renews_dockers_tag_so_that_the_next_build_keeps_the_patch(build):
    lines = build("FROM pulled:1\nCOPY --from=absent:1 / /\n", is_rebuild=True)
    assert [line for line in lines if line.startswith("pull ")] == ["pull --platform=linux/amd64 -- pulled:1"]
    assert "--pull --no-cache" in lines[-1]


def test_a_failed_pull_fails_a_rebuild_unless_the_image_may_have_been_built_here(build):
    with pytest.raises(StackdError, match="its base image pulled:1"):
        build("FROM pulled:1\n", {"OFFLINE": "1"}, is_rebuild=True)
    lines = build("FROM unsure:1\n", {"OFFLINE": "1"}, is_rebuild=True)
    assert any(line.startswith("warning: unsure:1") for line in lines)
    assert "--pull" not in lines[-1]


def test_the_engine_pulls_a_missing_image_from_a_registry_with_its_own_ca(build):
    assert "pull -- a.test/base" in build("FROM a.test/base\n", private_registries={"a.test"})


def test_pull_and_no_cache_reach_docker(build):
    assert "--pull --no-cache" in build(section=BuildDocument(pull=True, no_cache=True))[-1]


def test_another_services_image_replaces_its_name_and_is_never_pulled(build, tmp_path):
    (tmp_path / "Dockerfile.dockerignore").write_text("secret\n")
    *files, command = build("FROM shop-app\n", bases={"shop-app": "built:1"}, is_rebuild=True)
    assert files == ["FROM built:1", "secret"]
    assert "--pull" not in command
