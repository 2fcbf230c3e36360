"""`apply` stops before a name that comes from a folder replaces another repository's stack."""

import subprocess
from types import SimpleNamespace

import pytest

from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel
from tests.explore import virtual_cli
from tests.explore.world import Command
from tests.support.builders.live_manager import ANN, play

pytestmark = pytest.mark.needs("git")

SHOP = "https://ci:to@ken@git.example/team/shop.git"
BLOG = "https://git.example/team/blog"
STOP = "of another repository (git.example/team/shop)"


def init_repository(top, remote):
    subprocess.run(["git", "init", "--quiet", top], check=True)
    if remote:
        subprocess.run(["git", "-C", top, "config", "remote.origin.url", remote], check=True)


@pytest.fixture
def apply(tmp_path):
    async def apply(live, folder, remote, *options, head=""):
        top = tmp_path / folder
        (top / "deploy").mkdir(parents=True, exist_ok=True)
        (top / "deploy/compose.yaml").write_text(f"{head}\nservices: {{web: {{image: '{folder}:1'}}}}")
        init_repository(top, remote)
        command = Command(["apply", "--detach", "-f", str(top / "deploy/compose.yaml"), *options])
        await virtual_cli.run_command(command, SimpleNamespace(call=lambda *given: live.calls.call(*given, ANN)))
        return command

    return apply


@pytest.mark.parametrize(
    ("folder", "remote", "options", "head", "stops"),
    [
        ("second", BLOG, (), "", True),
        ("second", "", (), "", True),
        ("first", BLOG, (), "", True),
        ("second", BLOG, ("--yes",), "", True),
        ("second", BLOG, ("--dry-run",), "", True),
        ("second", BLOG, ("--adopt",), "", False),
        ("second", "git@git.example:team/shop", (), "", False),
        ("second", BLOG, ("-p", "deploy"), "", False),
        ("second", BLOG, ("-n", "deploy"), "", False),
        ("second", BLOG, (), "name: deploy", False),
    ],
)
def test_only_a_guessed_name_from_another_repository_stops_until_it_is_adopted(apply, folder, remote, options, head, stops):
    async def story(live):
        await live.submit(RaiseLevel(level=FEATURE_LEVEL))
        await apply(live, "first", SHOP)
        before = live.service("deploy_web").submitted.spec
        second = await apply(live, folder, remote, *options, head=head)
        assert (second.exit_code, STOP in " ".join(second.output.split())) == (3 if stops else 0, stops), second.output
        if stops:
            assert live.service("deploy_web").submitted.spec == before
            assert (await apply(live, folder, remote, "--adopt")).exit_code == 0
        assert (await apply(live, folder, remote)).exit_code == 0

    play(story)
