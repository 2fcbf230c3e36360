"""The pipelines in examples/ci work as their README describes, with a real Docker Engine, registry, Gitea and manager.

The jobs' `stackd` commands reach the cluster only over TCP. The long tests run them without root, which starts slower.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.fakes.oidc_issuer import OidcIssuer, oidc_issuer
from tests.support.hosts.cluster import ClusterNode, cluster_of
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.hosts.node import NOBODY, STACKD, WAIT_SECONDS
from tests.support.hosts.other_user import program_for
from tests.support.images.rootfs import busybox_archive
from tests.support.pipelines import EXAMPLE, Event, read_job
from tests.support.servers.gitea import ADDRESS, REPOSITORY, Gitea, gitea_server

REGISTRY = "127.0.0.1:5000"
IMAGE = f"{REGISTRY}/example/shop"


class Runner:
    """A CI runner on the manager's host, which clones the example for each job. `checkout` is a developer's."""

    def __init__(self, node: ClusterNode, engine: PrivateDockerd, issuer: OidcIssuer, gitea: Gitea) -> None:
        self.node, self._engine, self._issuer, self.gitea = node, engine, issuer, gitea
        self._url = f"{ADDRESS.replace('://', f'://example:{gitea.token}@')}/{REPOSITORY}.git"
        self.checkout, self._programs = node.home / "checkout", Path(STACKD[0]).parent
        shutil.copytree(EXAMPLE, self.checkout)

    def drop_root(self) -> None:
        """Run the jobs' `stackd` commands as the user nobody from now on, unless they write to root's checkout."""
        program, self._programs = program_for(NOBODY), self.node.home / "bin"
        self._programs.mkdir()
        (self._programs / "stackd").write_text(
            f'#!/bin/sh\n[ "$1" != image ] || exec {STACKD[0]} "$@"\n'
            f"export PYTHONPATH={program.path} PYTHONDONTWRITEBYTECODE=1\n"
            f"exec setpriv --reuid {NOBODY} --regid {NOBODY} --clear-groups {program.python} "
            '-m stackd.cli "$@"\n'
        )
        (self._programs / "stackd").chmod(0o755)
        self.node.home.parent.chmod(0o755)

    def set_up(self, forge: str, trial: str = "0") -> None:
        """Follow the README as the cluster's admin, with its claims for the forge, and release the first commit."""
        readme = (EXAMPLE / "README.md").read_text()
        repository, main, push = re.findall(rf"\({forge}.yml\) \| `.*?` \| `(.*?)` \| `(.*?)` \| `(.*?)` \|", readme)[0]
        self._issuer.job["repository"] = REPOSITORY
        self.admin(f"""
            sed -i s/registry.example.com/{REGISTRY}/ shop/stack.yaml
            sed -i 's/commit_status: {{}}/commit_status: {{forge: gitea}}/' shop/.stackd.yaml
            docker build --tag {IMAGE}:first . && docker push {IMAGE}:first
            git init -b main && git remote add origin {self._url} && git add . && git commit -m first && git push -u origin main
            echo {self.gitea.token} > ../token
        """)
        script = re.findall(r"```sh\n(.*?)```", readme, re.DOTALL)[0].replace("-time 2m", f"-time {trial}")
        claims = {"ISSUER": self._issuer.url, "REPOSITORY": repository, "MAIN": main, "PUSH": push}
        self.admin(
            script.replace("--git", f"--ca {self.gitea.certificate} --git"),
            URL=f"{ADDRESS}/{REPOSITORY}.git",
            TOKEN_FILE="../token",
            **claims,
        )
        first = self.push("true").commit
        assert self.result("production", first) == 3
        self.admin("stackd approve production --yes")

    def admin(self, script: str, **variables: str) -> str:
        identity = {f"GIT_{role}_{part}": "a@example.org" for role in ("AUTHOR", "COMMITTER") for part in ("NAME", "EMAIL")}
        done = self._shell(
            script, {"STACKD_HOST": self.node.host, **identity, **variables}, Path(STACKD[0]).parent, self.checkout
        )
        assert done.returncode == 0, f"{script}: {done.stdout}{done.stderr}\n{self.node.report()}"
        return done.stdout.strip()

    def push(self, edit: str) -> Event:
        """Push a commit with the changes that a script makes."""
        script = f"git pull -q --ff-only; {edit}; git add .; git commit -qm change; git push -q; git rev-parse HEAD"
        return Event(self.admin(script).split()[-1])

    def head(self) -> str:
        return self.admin("git pull -q --ff-only; git rev-parse HEAD")

    def result(self, source: str, commit: str) -> int:
        done = self.node.cli("sync", source, "--wait", "--commit", commit, seconds=2 * WAIT_SECONDS)
        print(done)
        return done.code

    def attempt(
        self, forge: str, job: str, event: Event, image: str = IMAGE, skip: str = ""
    ) -> subprocess.CompletedProcess[str]:
        """Run a job in a shallow clone of its commit, without the commands that contain `skip`, and print its reports."""
        context = json.loads((self.checkout / "ci" / "deploy.json").read_text())
        settings = {"IMAGE": image, "STACKD_AUDIENCE": context["audience"], "TOKEN": self.gitea.token}
        found = read_job(forge, job, event, self._issuer, settings)
        clone = f"chmod 755 .; git init -q; git remote add origin {self._url}; git fetch -q --depth 1 origin {event.commit}"
        steps = [line for line in found.script.splitlines() if not (skip and skip in line)]
        script = "\n".join((clone, "git checkout -q FETCH_HEAD; touch summary.md", *steps, "cat summary.md"))
        return self._shell(script, found.variables, self._programs, Path(tempfile.mkdtemp(dir=self.node.home)))

    def run(self, forge: str, job: str, event: Event, image: str = IMAGE) -> str:
        """Run a job that must succeed, and return its output."""
        done = self.attempt(forge, job, event, image)
        assert done.returncode == 0, f"{job}: {done.stdout}{done.stderr}\n{self.node.report()}"
        return done.stdout + done.stderr

    def expect_status(self, commit: str, source: str, text: str) -> None:
        def has_status():
            latest = self.gitea.statuses(commit, f"stackd/{source}")[-1:]
            return any(text in f"{one['status']}: {one['description']}" for one in latest)

        self.node.eventually(has_status, f'the status "{text}" from {source}')

    def images(self) -> dict[str, str]:
        return {name: service.image for name, service in self.node.services().items() if not service.removing}

    def _shell(self, script: str, variables: dict[str, str], programs: Path, folder: Path) -> subprocess.CompletedProcess[str]:
        environment = {"PATH": f"{programs}:{os.environ['PATH']}", "DOCKER_HOST": self._engine.url, "HOME": str(self.node.home)}
        environment |= dict.fromkeys(("GIT_SSL_CAINFO", "CURL_CA_BUNDLE"), str(self.gitea.certificate))
        return subprocess.run(
            [*self.node.host_of.enter, "bash", "-e", "-c", script],
            cwd=folder,
            env=environment | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=2 * WAIT_SECONDS,
            check=False,
        )


@pytest.fixture
def runner(monkeypatch: pytest.MonkeyPatch) -> Iterator[Runner]:
    monkeypatch.delenv("STACKD_RESOLVE_IMAGE")
    with ExitStack() as stack:
        cluster = stack.enter_context(cluster_of(1))
        node = cluster[0]
        settings = {"version": 0.1, "storage": {"inmemory": {}}, "http": {"addr": REGISTRY}}
        (node.home / "registry.yml").write_text(json.dumps(settings))
        command = [*node.host_of.enter, "docker-registry", "serve", str(node.home / "registry.yml")]
        registry = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        stack.callback(registry.kill)
        engine = stack.enter_context(private_dockerd(namespace=node.host_of.namespace))
        engine.import_image("busybox:1.37", busybox_archive(), "ENV PATH=/bin")
        issuer = node.host_of.call(lambda: stack.enter_context(oidc_issuer()))
        cluster.form(managers=1)
        node.eventually(
            lambda: node.host_of.call(lambda: socket.create_connection(("127.0.0.1", 5000)).close() or True), "a registry"
        )
        yield Runner(node, engine, issuer, stack.enter_context(gitea_server(node.host_of.enter)))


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

    manual = (EXAMPLE.parents[1] / "docs" / "guides" / "environments.md").read_text().partition("### Hotfixes")[2]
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
