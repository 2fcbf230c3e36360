"""Runs the commands of admins, developers and CI jobs beside a real manager."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.support.fakes.oidc_issuer import OidcIssuer
from tests.support.hosts.cluster import ClusterNode
from tests.support.hosts.dockerd import PrivateDockerd
from tests.support.hosts.node import NOBODY, STACKD, WAIT_SECONDS
from tests.support.hosts.other_user import program_for
from tests.support.pipelines import EXAMPLE, Event, read_job
from tests.support.servers.gitea import ADDRESS, REPOSITORY, Gitea

REGISTRY = "127.0.0.1:5000"
IMAGE = f"{REGISTRY}/example/shop"


class Runner:
    """A CI runner on the manager's host, which clones the example for each job. `checkout` is a developer's."""

    def __init__(self, node: ClusterNode, engine: PrivateDockerd, issuer: OidcIssuer, gitea: Gitea) -> None:
        self.node, self._engine, self._issuer, self.gitea = node, engine, issuer, gitea
        self.url = f"{ADDRESS.replace('://', f'://example:{gitea.token}@')}/{REPOSITORY}.git"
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
            git init -b main && git remote add origin {self.url} && git add . && git commit -m first && git push -u origin main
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

    def as_user(self, script: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Run a script in the checkout, with the access to the cluster that `variables` give."""
        identity = {f"GIT_{role}_{part}": "a@example.org" for role in ("AUTHOR", "COMMITTER") for part in ("NAME", "EMAIL")}
        return self._shell(script, identity | variables, Path(STACKD[0]).parent, self.checkout)

    def admin(self, script: str, **variables: str) -> str:
        done = self.as_user(script, STACKD_HOST=self.node.host, **variables)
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
        clone = f"chmod 755 .; git init -q; git remote add origin {self.url}; git fetch -q --depth 1 origin {event.commit}"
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
