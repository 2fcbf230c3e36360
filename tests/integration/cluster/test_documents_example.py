"""The application in examples/stacks/documents gets its passwords from `.env.enc`, also after all hosts are lost."""

from __future__ import annotations

import re
import secrets
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.integration.cluster.test_rebuild import PAGE, SECONDS, Site, needs_shop
from tests.integration.node.test_secret_leaks import files_with
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images import applications
from tests.support.servers import docker_registry

pytestmark = [pytest.mark.needs("root", "net", "git"), needs_shop, pytest.mark.long, pytest.mark.timeout(1500)]

EXAMPLE = Path(__file__).parents[3] / "examples" / "stacks" / "documents"
BACKUP = "backup: {schedule: '0 3 * * *'}"


@pytest.fixture
def site(tmp_path):
    """Put the example's images into a private registry, and its files into the repository, with backups added."""
    images = [applications.postgres_image(), applications.redis_image(), applications.nginx_image()]
    images.append(applications.documents_image(EXAMPLE))
    with network_of_hosts(1) as network:
        site = Site(tmp_path, network)
        host = network.hosts[0]
        with docker_registry.serving(site.home, host) as site.registry:
            host.call(lambda: [docker_registry.push_archive(site.home, site.registry, image) for image in images])
            file = shutil.copytree(EXAMPLE, site.repository.path / "stacks" / "documents") / "compose.yaml"
            text = file.read_text().replace(" image: ", f" image: {site.registry}/")
            text = text.replace("\n  db:\n", f"\n  db:\n    x-stackd: {{{BACKUP}, volumes: {{when_missing: restore}}}}\n")
            file.write_text(text.replace("volumes: {shared:", f"{BACKUP}\n      volumes: {{when_missing: restore, shared:"))
            yield site


def request(site, *options):
    cookies = site.home / "cookies"
    target = ("--resolve", f"documents.test:443:{site.cluster[0].host_of.address}", "https://documents.test/")
    curl = ["curl", "-sk", "--noproxy", "*", "--max-time", "20", "-b", cookies, "-c", cookies, *options, *target]
    return subprocess.run([*site.network.hosts[0].enter, *curl], capture_output=True, text=True, check=False).stdout


def upload(site, name):
    """Post the form as a browser does, and wait for the worker's result."""
    token = site.cluster.eventually(lambda: re.search(r'token" value="(\w+)"', request(site)), "the form is served", SECONDS)
    (site.home / name).write_text("one two three")
    form = ("-F", f"csrfmiddlewaretoken={token[1]}", "-F", f"file=@{site.home / name}")
    assert request(site, *form, "-H", "Origin: https://documents.test", "-w", "%{http_code}") == "302"
    site.cluster.eventually(lambda: f"{name}: 3 words" in request(site), "the words are counted", SECONDS)


def test_rebuild_restores_the_password_that_opens_the_database(site):
    password = f'{secrets.token_hex(16)} $x #"'
    plain = site.repository.path / "stacks/documents/.env"
    plain.write_text(f"TAG=1\nDOMAIN=documents.test\nPOSTGRES_PASSWORD='{password}'\nSECRET_KEY={secrets.token_hex(32)}\n")
    with site.new_hosts(1) as old:
        old.form(1)
        site.add_target()
        site.log_in()
        site.run("node", "update", "--entry", "on", old[0].name)
        site.run("secret", "keygen")
        site.run("secret", "encrypt", plain, "--to", f"{plain}.enc", "--plain", "TAG", "--plain", "DOMAIN")
        assert site.run("validate", "--git", "-f", plain.parent).out == "1 file, no errors\n"
        plain.unlink()
        site.run(*site.arguments(PAGE["Prepare"]))
        site.repository.commit({}, "release 1")
        site.run("source", "add", "ops", "--git", site.repository.path, "--path", "stacks")
        site.run("sync", "--wait")
        upload(site, "before.txt")
        site.commit_export()
        site.run("volume", "backup", "documents_pgdata")
        site.run("volume", "backup", "documents_uploads")
        site.run("plan", "--rebuild", "--exit-code")

    with site.new_hosts(1) as new:
        site.rebuild()
        upload(site, "after.txt")
        assert "before.txt: 3 words" in request(site)
        assert f"DATABASE_PASSWORD={password}\n" in site.run("exec", "documents_web", "env").out
        assert files_with(password[:32], site.repository.path, new[0].data) == []
