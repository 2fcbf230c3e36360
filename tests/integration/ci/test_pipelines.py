"""The pipelines in examples/ci work as their README describes, with a real Docker Engine, registry and manager.

The jobs' `stackd` commands reach the cluster only over TCP. The long tests run them without root, which starts slower.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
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

REGISTRY = "127.0.0.1:5000"
IMAGE = f"{REGISTRY}/example/shop"


class Runner:
    """A CI runner on the manager's host, with a checkout of the example."""

    def __init__(self, node: ClusterNode, engine: PrivateDockerd, issuer: OidcIssuer) -> None:
        self.node, self._engine, self._issuer = node, engine, issuer
        self.checkout, self._programs = node.home / "checkout", Path(STACKD[0]).parent
        shutil.copytree(EXAMPLE, self.checkout)

    def drop_root(self) -> None:
        """Run the jobs' `stackd` commands as the user nobody from now on."""
        program, self._programs = program_for(NOBODY), self.node.home / "bin"
        self._programs.mkdir()
        (self._programs / "stackd").write_text(
            f"#!/bin/sh\nexport PYTHONPATH={program.path} PYTHONDONTWRITEBYTECODE=1\n"
            f"exec setpriv --reuid {NOBODY} --regid {NOBODY} --clear-groups {program.python} "
            '-m stackd.cli "$@"\n'
        )
        (self._programs / "stackd").chmod(0o755)
        self.node.home.parent.chmod(0o755)

    def set_up(self, forge: str) -> None:
        """Run the README's commands as the cluster's admin, with its claims for the forge."""
        readme = (EXAMPLE / "README.md").read_text()
        repository, main, push = re.findall(rf"\({forge}.yml\) \| `.*?` \| `(.*?)` \| `(.*?)` \| `(.*?)` \|", readme)[0]
        self._issuer.job["repository"] = "example/shop"
        variables = {
            "ISSUER": self._issuer.url,
            "REPOSITORY": repository,
            "MAIN": main,
            "PUSH": push,
            "STACKD_HOST": self.node.host,
        }
        done = self._shell(re.findall(r"```sh\n(.*?)```", readme, re.DOTALL)[0], variables, Path(STACKD[0]).parent)
        assert done.returncode == 0, done.stderr
        subprocess.run(["chmod", "-R", "a+rX", self.checkout], check=True)  # as after a commit and a checkout

    def attempt(self, forge: str, job: str, event: Event) -> subprocess.CompletedProcess[str]:
        context = json.loads((self.checkout / "ci" / "deploy.json").read_text())
        found = read_job(forge, job, event, self._issuer, {"IMAGE": IMAGE, "STACKD_AUDIENCE": context["audience"]})
        return self._shell(found.script, found.variables, self._programs)

    def run(self, forge: str, job: str, event: Event) -> str:
        """Run a job that must succeed, and return its output with the reports that it has written."""
        done = self.attempt(forge, job, event)
        assert done.returncode == 0, f"{job}: {done.stdout}{done.stderr}\n{self.node.report()}"
        reports = [path for path in (self.checkout / "summary.md", self.checkout / "plan.md") if path.exists()]
        return done.stdout + "".join(path.read_text() for path in reports)

    def images(self) -> dict[str, str]:
        return {name: service.image for name, service in self.node.services().items() if not service.removing}

    def _shell(self, script: str, variables: dict[str, str], programs: Path) -> subprocess.CompletedProcess[str]:
        environment = {"PATH": f"{programs}:{os.environ['PATH']}", "DOCKER_HOST": self._engine.url, "HOME": str(self.checkout)}
        return subprocess.run(
            [*self.node.host_of.enter, "bash", "-e", "-c", script],
            cwd=self.checkout,
            env=environment | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=2 * WAIT_SECONDS,
            check=False,
        )


@pytest.fixture
def runner() -> Iterator[Runner]:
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
        yield Runner(node, engine, issuer)


@pytest.mark.needs("root", "net", "docker", "registry")
@pytest.mark.timeout(600)
@pytest.mark.parametrize("forge", ["github", *(pytest.param(name, marks=pytest.mark.long) for name in ("gitlab", "forgejo"))])
def test_pipeline_takes_a_pull_request_through_a_preview_to_production(runner: Runner, forge: str) -> None:
    runner.set_up(forge)
    if forge != "github":
        runner.drop_root()
    pull_request, merge = Event("a1", number=7), Event("a1")
    for job in ("validate", "build"):
        runner.run(forge, job, pull_request)
    assert "shop_web" in runner.run(forge, "plan", pull_request)
    assert "pr-7.preview.example.com" in runner.run(forge, "preview", pull_request)
    assert runner.images() == {"shop-pr-7_web": f"{IMAGE}:a1"}

    refused = runner.attempt(forge, "deploy", pull_request)
    assert (refused.returncode, "error[login.refused]" in refused.stderr) == (3, True), refused.stderr

    runner.run(forge, "remove-preview", pull_request)
    runner.run(forge, "deploy", merge)
    assert runner.images() == {"shop_web": f"{IMAGE}:a1"}
    logins = {(event.kind, event.subject) for event in runner.node.events() if event.kind.startswith("user.")}
    assert logins == {
        ("user.login_refused", "shop-deploy"),
        *(("user.login", f"shop-{one}") for one in ("plan", "preview", "deploy")),
    }


@pytest.mark.needs("actionlint")
def test_actionlint_accepts_the_github_workflow() -> None:
    done = subprocess.run(["actionlint", EXAMPLE / "github.yml"], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "")
