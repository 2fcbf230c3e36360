"""The pipelines in examples/ci work as their README describes, with a real Docker Engine, registry, Gitea and manager.

The jobs' `stackd` commands reach the cluster only over TCP. The long tests run them without root, which starts slower.
"""

from __future__ import annotations

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.ci.runner import IMAGE, Runner
from tests.support.hosts.node import WAIT_SECONDS
from tests.support.pipelines import EXAMPLE, Event
from tests.support.servers.gitea import ADDRESS, REPOSITORY


@pytest.mark.needs("root", "net", "docker", "registry", "gitea")
@pytest.mark.timeout(600)
@pytest.mark.parametrize("forge", ["github", *(pytest.param(name, marks=pytest.mark.long) for name in ("gitlab", "forgejo"))])
def test_pipeline_takes_a_pull_request_through_a_preview_to_production(runner: Runner, forge: str) -> None:
    runner.set_up(forge)
    if forge != "github":
        runner.drop_root()
    commit = runner.head()
    pull_request, merge = Event(commit, number=7), Event(commit)
    for job in ("validate", "build"):
        runner.run(forge, job, pull_request)
    assert "pr-7.preview.example.com" in runner.run(forge, "preview", pull_request)
    assert runner.images()["shop-pr-7_web"] == f"{IMAGE}:{commit}"
    assert re.search(f"applied by CI from {commit} in {ADDRESS}/[^ ]*/12", runner.admin("stackd history -o json"))
    if forge != "gitlab":  # which links the job's environment itself
        assert runner.gitea.statuses(commit, "preview")[0]["target_url"] == "https://pr-7.preview.example.com"

    refused = runner.attempt(forge, "deploy", pull_request, skip="--push")
    assert (refused.returncode, "error[login.refused]" in refused.stderr) == (3, True), refused.stderr

    runner.run(forge, "remove-preview", pull_request)
    assert "shop is waiting for approval" in runner.run(forge, "deploy", merge)
    assert runner.images() == {"shop-staging_web": f"{IMAGE}:{commit}", "shop_web": f"{IMAGE}:first"}
    runner.admin("stackd approve production --yes --detach")
    assert runner.images()["shop_web"] == f"{IMAGE}:{commit}"
    logins = {(event.kind, event.subject) for event in runner.node.events() if event.kind.startswith("user.")}
    assert logins == {
        ("user.login_refused", "shop-deploy"),
        *(("user.login", f"shop-{one}") for one in ("preview", "deploy")),
    }


@pytest.mark.long
@pytest.mark.needs("root", "net", "docker", "registry", "gitea")
@pytest.mark.timeout(900)
def test_two_pipelines_release_at_once_and_a_bad_release_is_reverted(runner: Runner) -> None:
    runner.set_up("forgejo", trial="8s")
    api = f"{IMAGE}-api"

    # The commit of a second application arrives before its image.
    change = runner.push(f"echo '  api: {{image: \"{api}:first\", init: true}}' >> shop/stack.yaml")
    runner.admin("stackd sync staging")
    runner.expect_status(change.commit, "production", "pending: waiting for staging: shop-staging is waiting for the image")
    with runner.node.cli_in_background("sync", "staging", "--wait") as waiting:
        runner.admin(f"docker tag {IMAGE}:first {api}:first; docker push {api}:first")
        assert waiting.wait(WAIT_SECONDS) == 0

    for image in (IMAGE, api):
        runner.run("forgejo", "build", change, image)
    with ThreadPoolExecutor() as pool:
        outputs = list(pool.map(lambda image: runner.run("forgejo", "deploy", change, image), (IMAGE, api)))
    assert all("Converged on staging" in one and "waiting for approval" in one for one in outputs), outputs
    both = runner.head()
    assert runner.result("production", both) == 3
    runner.admin(f"stackd approve production {both} --yes")
    released = runner.images()
    assert (released["shop_web"], released["shop_api"]) == (f"{IMAGE}:{change.commit}", f"{api}:{change.commit}")
    assert runner.result("production", runner.admin("git rev-parse HEAD~")) == 0
    runner.expect_status(both, "production", "success")

    broken = runner.push("echo 'CMD false' >> Dockerfile")
    runner.run("forgejo", "build", broken)
    failed = runner.attempt("forgejo", "deploy", broken)
    assert failed.returncode == 6, failed.stderr
    runner.expect_status(bad := runner.head(), "production", "failure: not promoted from staging: rolled back")
    revert = runner.push(f"git revert --no-commit {bad} {broken.commit}")
    assert [runner.result("production", one) for one in (revert.commit, bad)] == [0, 6]
    assert runner.images() == released


@pytest.mark.long
@pytest.mark.needs("root", "net", "docker", "registry", "gitea")
@pytest.mark.timeout(900)
def test_chosen_commit_and_hotfix_reach_production_without_the_newer_commit_on_staging(runner: Runner) -> None:
    def release(tag: str) -> str:
        return f"docker tag {IMAGE}:first {IMAGE}:{tag}; docker push {IMAGE}:{tag}; stackd image set -f shop {IMAGE}:{tag}"

    def tags() -> list[str]:
        return [runner.images()[name].removeprefix(f"{IMAGE}:") for name in ("shop-staging_web", "shop_web")]

    runner.admin("echo 'promote: commit' >> shop/.stackd.yaml")
    runner.set_up("forgejo")
    runner.admin("git switch -c idea; echo '    hostname: idea' >> shop/stack.yaml; git commit -am idea; git push origin idea")
    runner.admin("git switch main")
    assert runner.gitea.api(f"repos/{REPOSITORY}/pulls", {"title": "idea", "head": "idea", "base": "main"})
    commits = {}
    for tag in ("chosen", "newer"):
        commits[tag] = runner.push(release(tag)).commit
        assert runner.result("production", commits[tag]) == 3
    runner.admin(f"stackd approve production {commits['chosen'][:8]} --yes")
    assert tags() == ["newer", "chosen"]
    runner.node.eventually(
        lambda: "update shop_web" in str(runner.gitea.api(f"repos/{REPOSITORY}/issues/1/comments")), "a plan"
    )

    manual = (EXAMPLE.parents[1] / "docs" / "guides" / "environments.md").read_text().partition("### A hotfix")[2]
    begin, end = re.findall(r"```\n(.*?)```", manual, re.DOTALL)[:2]
    runner.admin(f"git switch -c hotfix {commits['chosen']}; {release('fix')} --pin --commit; git push origin hotfix")
    runner.admin(begin.replace("approve production", "approve production --yes"))
    assert (tags()[0], tags()[1].startswith("fix@sha256:")) == ("newer", True)
    runner.admin("git switch main")
    merged = runner.push(f"git merge -s ours --no-commit hotfix; {release('merged')}").commit
    runner.admin(end.replace("30m", "0"))
    assert runner.result("production", merged) == 3
    runner.admin("stackd approve production --yes")
    assert tags() == ["merged", "merged"]

    runner.expect_status(merged, "production", "success")
    runner.admin("stackd rollback --source production --yes")
    runner.expect_status(merged, "production", "failure: rolled back to")

    runner.push(f"{release('undone')} --commit; git revert --no-commit HEAD")
    assert runner.result("staging", runner.admin("git rev-parse HEAD~")) == 7


@pytest.mark.needs("actionlint")
def test_actionlint_accepts_the_github_workflow() -> None:
    done = subprocess.run(["actionlint", EXAMPLE / "github.yml"], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "")
