"""`apply` warns before a name that comes from a folder replaces another repository's stack."""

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
WARNING = "of another repository (git.example/team/shop)"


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
    ("folder", "remote", "options", "head", "warns"),
    [
        ("second", BLOG, (), "", True),
        ("second", "", (), "", True),
        ("first", BLOG, (), "", True),
        ("second", "git@git.example:team/shop", (), "", False),
        ("second", BLOG, ("-p", "deploy"), "", False),
        ("second", BLOG, ("-n", "deploy"), "", False),
        ("second", BLOG, (), "name: deploy", False),
    ],
)
def test_only_a_guessed_name_from_another_repository_warns_and_only_once(apply, folder, remote, options, head, warns):
    async def story(live):
        await live.submit(RaiseLevel(level=FEATURE_LEVEL))
        await apply(live, "first", SHOP)
        second = await apply(live, folder, remote, *options, head=head)
        assert (second.exit_code, WARNING in second.output) == (0, warns), second.output
        assert "another repository" not in (await apply(live, folder, remote)).output

    play(story)


def test_user_at_a_terminal_can_decline(apply, monkeypatch):
    monkeypatch.setattr("stackd.cli.core.confirm.will_ask", lambda *_, **__: True)
    monkeypatch.setattr("click.confirm", lambda *_, **__: False)

    async def story(live):
        await live.submit(RaiseLevel(level=FEATURE_LEVEL))
        await apply(live, "first", SHOP)
        before = live.service("deploy_web").spec
        assert "nothing was changed" in (await apply(live, "second", BLOG)).output
        assert live.service("deploy_web").spec == before

    play(story)
