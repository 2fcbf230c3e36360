"""Two teams share a repository, release from CI and deploy a hotfix, with a real Gitea, registry and manager."""

from __future__ import annotations

import shutil

import pytest

from tests.integration.ci.runner import REGISTRY, Runner
from tests.manual.pages import Page
from tests.support.servers.gitea import ADDRESS, REPOSITORY

TEAMS = Page("guides/deploy-from-git.md")
ENVIRONMENTS = Page("guides/environments.md")
SETTINGS = ENVIRONMENTS["Add staging"].text
ROLL_BACK = TEAMS.quoted("stackd rollback shop") + " --yes"

# The source has both teams' stacks, so it is named after its environment here.
RELEASE = Page("guides/ci.md")["Commit a new image"].text.replace("sync shop", "sync production")
HOTFIX = ENVIRONMENTS["Hotfixes"].text.replace("approve shop", "approve production")
END_HOTFIX = ENVIRONMENTS["Hotfixes", 1].text.replace("approve shop", "approve production")
STACK = """\
services:
  web:
    image: %s
    stop_grace_period: 0s
    deploy: {update_config: {monitor: 2s}}
"""


def set_up(runner: Runner) -> None:
    shutil.rmtree(runner.checkout)
    for team in ("shop", "blog"):
        (runner.checkout / team).mkdir(parents=True)
        (runner.checkout / team / "stack.yaml").write_text(STACK % f"{REGISTRY}/{team}:1")
    (runner.checkout / ".stackd.yaml").write_text(SETTINGS + "commit_status: {forge: gitea}\n")
    runner.admin(f"""
        printf 'FROM busybox:1.37\\nCMD sleep 1000' | docker build --tag good -
        printf 'FROM busybox:1.37\\nCMD false' | docker build --tag {REGISTRY}/shop:bad -; docker push {REGISTRY}/shop:bad
        for image in {REGISTRY}/{{shop:{{1,2,3,fix}},blog:{{1,2,3}}}}; do docker tag good $image; docker push $image; done
        git init -b main && git remote add origin {runner.url} && git add . && git commit -m first && git push -u origin main
        echo {runner.gitea.token} > ../token
    """)
    login = f"{ADDRESS}/{REPOSITORY}.git --ca {runner.gitea.certificate} --token-file token"
    runner.admin(f"""
        cd ..
        stackd source add staging --git {login} --environment staging --suffix -staging
        stackd source add production --git {login} --environment production --after staging --after-time 2s
        {TEAMS["Several teams"].text}
    """)
    assert runner.result("production", runner.head()) == 0


@pytest.mark.long
@pytest.mark.needs("root", "net", "docker", "registry", "gitea")
@pytest.mark.timeout(900)
def test_each_team_releases_with_its_own_token_while_the_other_fails_and_rolls_back(runner: Runner) -> None:
    def job(team: str, script: str, code: int = 0) -> str:
        done = runner.as_user(script, STACKD_CONTEXT=(runner.node.home / f"{team}.token").read_text().strip())
        print(done.stdout, done.stderr)
        assert done.returncode == code, f"{script}: {done.stdout}{done.stderr}\n{runner.node.report()}"
        return done.stdout + done.stderr

    def release(team: str, tag: str, code: int = 0) -> str:
        return job(team, RELEASE.replace("registry.example.org/shop/web:$TAG", f"{REGISTRY}/{team}:{tag}"), code)

    def tags() -> list[str]:
        images = runner.images()
        return [images[f"{stack}_web"].rpartition(":")[2] for stack in ("shop-staging", "shop", "blog")]

    set_up(runner)
    release("shop", "bad", code=6)
    bad = runner.head()
    assert "shop-staging" not in release("blog", "2")
    assert tags() == ["1", "1", "2"]
    runner.expect_status(bad, "production", "failure")
    runner.expect_status(runner.head(), "production", "success")

    release("shop", "2")
    assert "api.access.denied" in job("blog", ROLL_BACK, code=3)
    job("shop", f"stackd history shop; {ROLL_BACK}")
    release("blog", "3")
    assert tags() == ["2", "1", "3"]

    runner.admin(f"git switch -c hotfix {bad}~; stackd image set -f shop {REGISTRY}/shop:fix --commit; git push origin hotfix")
    runner.admin(HOTFIX)
    assert tags() == ["2", "fix", "3"]
    assert "runs the hotfix" in runner.node.cli("status").out
    runner.admin("git switch main")
    runner.push(f"git merge -s ours --no-commit hotfix; stackd image set -f shop {REGISTRY}/shop:3")
    runner.admin(END_HOTFIX)
    assert tags() == ["3", "3", "3"]
