"""Text that looks like an option reaches the programs that the CLI starts as plain text."""

from types import SimpleNamespace

from stackd.builds.docker import tag_by_content
from stackd.builds.image_build import ImageBuild
from stackd.cli.apply.build import _plan
from stackd.cli.commands.objects.sops_files import run_editor
from stackd.cli.docker_cli import export_from_docker
from stackd.spec.builds.recipe import ServiceBuild
from stackd.spec.document import BuildDocument

OPTION = "--help"

DOCKER = """#!/bin/sh
echo "$@" >>"$0.calls"
case $1 in
  build) echo sha256:1 >"${2#--iidfile=}" ;;
  image) echo '[{"Config": {}}]' ;;
esac
"""


def test_docker_gets_no_option_from_an_image_or_a_build_setting(tmp_path):
    (tmp_path / "docker").write_text(DOCKER)
    (tmp_path / "docker").chmod(0o755)
    variables = {"PATH": str(tmp_path)}
    build = BuildDocument(context=OPTION, dockerfile=OPTION, target=OPTION, args={OPTION: None})
    file = SimpleNamespace(spec=SimpleNamespace(name="shop"), folder=".")
    plan = _plan(file, ServiceBuild("web", OPTION, OPTION, build))

    tag_by_content(variables, ImageBuild(plan, variables).run(), OPTION)
    with open(tmp_path / "archive", "wb") as archive:
        export_from_docker(variables, OPTION, archive)

    calls = (tmp_path / "docker.calls").read_text().splitlines()
    assert [call.split()[0] for call in calls] == ["--version", "build", "image", "tag", "save"]
    assert [call for call in calls if f" {OPTION}" in call.partition(" -- ")[0]] == []


def test_editor_opens_a_file_that_is_named_like_an_option():
    assert run_editor(b"old", OPTION, {"EDITOR": "sed -i s/old/new/"}) == b"new"
