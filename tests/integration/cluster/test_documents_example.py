"""The application in examples/stacks/documents is released without a loss, and gets its passwords from `.env.enc`."""

from __future__ import annotations

import re
import secrets
import shutil
import subprocess
import threading
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from tests.integration.cluster.rebuild_support import PAGE, SECONDS, Site, needs_shop
from tests.integration.node.secret_leaks_support import files_with
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images import applications
from tests.support.images.archives import entry, layer
from tests.support.servers import docker_registry

pytestmark = [pytest.mark.needs("root", "net", "git"), needs_shop, pytest.mark.long, pytest.mark.timeout(1500)]

EXAMPLE = Path(__file__).parents[3] / "examples" / "stacks" / "documents"
BACKUP = "backup: {schedule: '0 3 * * *'}"

FAILS_SLOWLY = (EXAMPLE / "documents/wsgi.py").read_text() + "import time; time.sleep(6); import missing_module\n"
FAILS_QUICKLY = "import time; time.sleep(1); import missing_module\n"
"""Within the 3 seconds in which a server that listens before it loads gets no requests."""
FAILS_LATE = "import time; time.sleep(10); import missing_module\n"
ANSWERS_500 = "def application(environ, respond):\n    raise KeyError('PAYMENT_KEY')\n"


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
            text = file.read_text().replace("  build: .\n", "").replace(" image: ", f" image: {site.registry}/")
            text = text.replace("\n  db:\n", f"\n  db:\n    x-stackd: {{{BACKUP}, volumes: {{when_missing: restore}}}}\n")
            file.write_text(text.replace("volumes: {shared:", f"{BACKUP}\n      volumes: {{when_missing: restore, shared:"))
            yield site


def request(site, *options):
    cookies = site.home / "cookies"
    target = ("--resolve", f"documents.test:443:{site.cluster[0].host_of.address}", "https://documents.test/")
    curl = ["curl", "-sk", "--noproxy", "*", "--max-time", "20", "-b", cookies, "-c", cookies, *options, *target]
    return subprocess.run([*site.network.hosts[0].enter, *curl], capture_output=True, text=True, check=False).stdout


def find_token(page):
    return re.search(r'token" value="(\w+)"', page)


def post(site, token, name):
    """Post the form as a browser does, and return the response with its status at the end."""
    (site.home / name).write_text("one two three")
    form = ("-F", f"csrfmiddlewaretoken={token[1]}", "-F", f"file=@{site.home / name}")
    return request(site, *form, "-H", "Origin: https://documents.test", "-w", "%{http_code}")


def upload(site, name):
    """Post a file, and wait for the worker's result."""
    token = site.cluster.eventually(lambda: find_token(request(site)), "the form is served", SECONDS)
    assert post(site, token, name) == "302"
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


def release_image(version, *, wsgi=""):
    """Return the application with a new version number. `wsgi` replaces the module that only the web server imports."""
    code = (EXAMPLE / "documents/__init__.py").read_text().replace('VERSION = "1"', f'VERSION = "{version}"')
    files = [entry("app/documents/__init__.py", code.encode(), mode=0o644)]
    if wsgi:
        files.append(entry("app/documents/wsgi.py", wsgi.encode(), mode=0o644))
    return applications.documents_image(EXAMPLE, f"documents:{version}", layer(*files))


def running_versions(secret_key):
    """Return the name and the code's version of each of the application's programs that the kernel runs."""
    found = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if secret_key.encode() not in (process / "environ").read_bytes():
                continue
            if program := re.search("gunicorn|celery", (process / "cmdline").read_text()):
                code = (process / "root/app/documents/__init__.py").read_text()
                found.add((program[0], re.search(r'VERSION = "(.*)"', code)[1]))
    return found


@contextmanager
def visitor(site):
    """Load the page and post its form without a pause. Afterwards, check that no request failed and every job was done."""
    responses, done = [], threading.Event()

    def count(column):
        query = f"select count({column}) from documents_document"
        return int(site.cluster[0].cli("exec", "documents_db", "psql", "-U", "documents", "-Atc", query).out)

    def visit():
        while not done.wait(0.1):
            page = request(site, "-w", "%{http_code}")
            responses.append(page[-3:])
            if token := find_token(page):
                responses.append(post(site, token, "visit.txt")[-3:])

    before = count("*")
    thread = threading.Thread(target=visit)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
    print(f"{len(responses)} requests, {responses.count('302')} jobs")
    assert set(responses) == {"200", "302"}, [status for status in responses if status not in ("200", "302")]
    wanted = before + responses.count("302")
    assert count("*") == wanted
    site.cluster.eventually(lambda: count("words") == wanted, "every job is done", 120)


@pytest.mark.parametrize("executor", ["process", pytest.param("docker", marks=pytest.mark.needs("docker"))])
def test_good_and_broken_release_lose_nothing_and_leave_one_version(tmp_path, executor):
    secret_key = secrets.token_hex(32)
    with ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(1))
        engines = []
        if executor == "docker":
            engines.append(stack.enter_context(private_dockerd(namespace=network.hosts[0].namespace, hostname="node1")))
        site = Site(tmp_path, network)
        site.cluster = stack.enter_context(cluster_of(1, engines=engines, network=network))
        site.cluster.form(1)
        site.run("node", "update", "--entry", "on", site.cluster[0].name)
        folder = shutil.copytree(EXAMPLE, site.repository.path / "stacks" / "documents")

        def push(image):
            (tmp_path / "image.tar").write_bytes(image)
            site.run("image", "push", "--file", tmp_path / "image.tar")

        def commit(version):
            variables = f"TAG={version}\nDOMAIN=documents.test\nPOSTGRES_PASSWORD=swordfish\nSECRET_KEY={secret_key}\n"
            (folder / ".env").write_text(variables)
            (folder / ".env.enc").unlink(missing_ok=True)
            site.run("secret", "encrypt", folder / ".env", "--to", folder / ".env.enc", "--plain", "TAG", "--plain", "DOMAIN")
            (folder / ".env").unlink()
            site.repository.commit({}, f"release {version}")

        def assert_rolled_back_without_a_loss(version):
            returned = {("gunicorn", "2"), ("celery", "2")}
            with visitor(site):
                commit(version)
                result = site.run("sync", "--wait", code=6)
                site.cluster.eventually(lambda: running_versions(secret_key) == returned, "only version 2 runs", 120)
            assert "Version 2," in request(site)
            assert running_versions(secret_key) == returned
            return result.out + result.err

        for build in (applications.postgres_image, applications.redis_image, applications.nginx_image):
            push(build())
        push(release_image(1))
        push(release_image(2))
        push(release_image(3, wsgi=FAILS_SLOWLY))
        push(release_image(4, wsgi=FAILS_QUICKLY))
        push(release_image(5, wsgi=FAILS_LATE))
        push(release_image(6, wsgi=ANSWERS_500))
        site.run("secret", "keygen")
        commit(1)
        site.run("source", "add", "ops", "--git", site.repository.path, "--path", "stacks")
        site.run("sync", "--wait")
        upload(site, "first.txt")
        guide = (EXAMPLE.parents[2] / "docs/guides/ingress-and-https.md").read_text()
        assert (EXAMPLE / "nginx.conf").read_text() in guide
        client = network.hosts[0].address
        assert f"Version 1, served over https to {client}." in request(site, "-H", "X-Real-IP: 192.0.2.9")

        with visitor(site):
            commit(2)
            site.run("sync", "--wait")
            assert running_versions(secret_key) == {("gunicorn", "2"), ("celery", "2")}

        assert_rolled_back_without_a_loss(3)

        stack_file = folder / "compose.yaml"
        stack_file.write_text(stack_file.read_text().replace(" --preload ", " "))
        assert_rolled_back_without_a_loss(4)

        declared = "ready: {path: /, port: 8000}\n      volumes: {shared:"
        stack_file.write_text(stack_file.read_text().replace("volumes: {shared:", declared))
        assert "missing_module" in assert_rolled_back_without_a_loss(5)
        output = assert_rolled_back_without_a_loss(6)
        assert "documents_web.1 answers GET / with status 500" in output
        assert "PAYMENT_KEY" in output

        with visitor(site):
            commit(1)
            site.run("sync", "--wait")
            assert running_versions(secret_key) == {("gunicorn", "1"), ("celery", "1")}
