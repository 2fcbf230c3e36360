"""A source's builder turns commits into images, with a real Docker Engine on a worker and a manager without one."""

from __future__ import annotations

import os
import re
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.builders.sources import Repository
from tests.support.builders.variables import encrypted
from tests.support.hosts.build_client import build_client
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.hosts.shared_state import command_lines
from tests.support.images.archives import busybox_image, docker_archive, tar_of
from tests.support.servers import docker_registry
from tests.support.servers.registry import FakeRegistry, PublicRegistry, write_docker_logins

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "docker", "git", "busybox"), pytest.mark.timeout(1500)]

SECONDS = 300
COMPOSE = """
services:
  web:
    build: .
    command: sleep 100000
    stop_grace_period: 0s
    deploy: {mode: global, update_config: {monitor: 0s}}
"""
DOCKERFILE = "FROM base:1\nCOPY libraries /\n{steps}\nCOPY code /\n"


class Site:
    """The source `shop`, whose builder is the last node."""

    def __init__(self, home, cluster, engine):
        self.cluster = cluster
        self.engine = engine
        self.manager = cluster[0]
        self.builder = cluster[-1]
        self.repository = Repository(home / "shop")
        (self.repository.path / "libraries").write_bytes(os.urandom(5_000_000))
        self.commit("one", files={".stackd.yaml": "build: true\n", "compose.yaml": COMPOSE})

    def commit(self, code, steps="", files=None):
        return self.repository.commit({"code": code, "Dockerfile": DOCKERFILE.format(steps=steps), **(files or {})})

    def run(self, *arguments, code=0):
        done = self.manager.cli(*arguments, seconds=SECONDS)
        assert done.code == code, f"{done.out}{done.err}\n{self.cluster.report()}"
        print(done.out + done.err)
        return done.out + done.err

    def run_with_docker(self, *words, code=0):
        """Run a command in the checkout, with the builder's Docker as the user's own."""
        environment = os.environ | self.builder.environment | {"DOCKER_HOST": self.engine.url}
        command = [*self.manager.program, *words, "--host", self.manager.host]
        done = subprocess.run(command, cwd=self.repository.path, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    def add_source(self):
        return self.run("source", "add", "shop", "--git", self.repository.path, "--builder", self.builder.name)

    def running_code(self):
        """Return what each node's task has in its image."""
        tasks = self.manager.running_tasks("shop_web")
        return {task.node: self.run("exec", task.id, "cat", "/code") for task in tasks}

    def wait_for_step(self, command):
        """Wait until a build runs this command, and return its process."""

        def find():
            return next(pid for pid, line in command_lines().items() if line == command.replace(" ", "\0").encode() + b"\0")

        return self.cluster.eventually(find, f"the build runs {command}", SECONDS)

    def started_builds(self):
        return self.builder.log.read_text().count("building: services=")

    def stored_bytes(self):
        return sum(path.stat().st_size for path in (self.manager.data / "content").iterdir())


@pytest.fixture
def site(request, tmp_path):
    """Provide a manager and a worker, or the number of nodes in the test's parameter."""
    nodes = getattr(request, "param", 2)
    with ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(nodes))
        engine = stack.enter_context(private_dockerd(namespace=network.hosts[-1].namespace, hostname=f"node{nodes}"))
        engine.docker("load", data=busybox_image(form=docker_archive, name="base:1"))
        cluster = stack.enter_context(
            cluster_of(nodes, engines=[*[None] * (nodes - 1), engine], network=network, started=False)
        )
        cluster[-1].environment = build_client(tmp_path) | {"DAEMON_ONLY": "swordfish"}
        cluster.start()
        yield Site(tmp_path, cluster, engine)


def test_commits_are_built_on_a_worker_and_run_on_every_node(site, tmp_path):
    site.cluster.form(1)
    assert "no hard limit for memory or disk" in site.add_source()
    site.run("sync", "--wait")
    assert site.running_code() == {"node1": "one", "node2": "one"}
    assert "no hard limit for memory or disk" in site.manager.cli("doctor").out
    stored = site.stored_bytes()

    site.commit("two", "RUN sleep 3; echo the step says $((6 * 7))")
    assert "the step says 42" in site.run("sync", "--wait")
    assert site.running_code() == {"node1": "two", "node2": "two"}
    assert site.stored_bytes() - stored < 1_000_000 < stored

    tasks = {task.id for task in site.manager.running_tasks("shop_web")}
    (tmp_path / "outside").write_text("host file")
    (site.repository.path / "link").symlink_to(tmp_path / "outside")
    for steps, reason in (
        ("RUN env; echo it broke with $((6 * 7)); false", "it broke with 42"),
        ("COPY link /", "not found"),
        ("RUN --network=host true", "network"),
    ):
        site.commit("three", steps)
        said = site.run("sync", "--wait", code=5)
        assert reason in said
        assert "swordfish" not in said
    assert {task.id for task in site.manager.running_tasks("shop_web")} == tasks

    site.commit("four", "COPY --from=late:1 /bin/busybox /late")
    site.run("sync", "--wait", code=5)
    site.engine.docker("tag", "base:1", "late:1")
    site.run("sync", "shop", "--retry", "--wait")
    assert site.running_code() == {"node1": "four", "node2": "four"}

    builds = site.started_builds()
    site.run("rollback", "shop", "--yes")
    assert site.running_code() == {"node1": "two", "node2": "two"}
    assert site.started_builds() == builds


@pytest.mark.parametrize("site", [1], indirect=True)
def test_a_hotfix_is_built_and_a_rebuild_uses_a_base_image_that_only_the_builder_has(site):
    site.cluster.form(1)
    site.commit("one", files={".stackd.yaml": "{build: true, environments: {staging: {}, production: {}}}"})
    add = ("source", "add", "--git", site.repository.path, "--builder", site.builder.name)
    site.run(*add, "staging", "--environment", "staging", "--suffix", "-staging")
    site.run("sync", "staging", "--wait")
    site.run(*add, "production", "--environment", "production", "--after", "staging")
    site.cluster.eventually(lambda: site.running_code() == {"node1": "one"}, "the first commit is promoted", SECONDS)

    def commit_hotfix(steps):
        site.repository.git("checkout", "--quiet", "-B", "hotfix")
        site.commit("fixed", steps)
        site.repository.git("checkout", "--quiet", "-")

    approve = ("approve", "production", "--stack", "shop", "--ref", "hotfix", "--yes")
    commit_hotfix("RUN echo it broke with $((6 * 7)); false")
    assert "it broke with 42" in site.run(*approve, code=5)
    assert site.running_code() == {"node1": "one"}
    commit_hotfix("RUN sleep 3; echo the step says $((6 * 7))")
    assert "the step says 42" in site.run(*approve)
    assert site.running_code() == {"node1": "fixed"}

    builds = site.started_builds()
    site.run("sync", "staging", "--rebuild", "--wait")
    assert site.started_builds() == builds + 1


@pytest.mark.parametrize("site", [1], indirect=True)
def test_each_way_to_build_starts_from_the_other_services_image_and_not_from_a_leftover_tag(site):
    site.cluster.form(1)
    site.engine.docker("tag", "base:1", "shop-common")
    compose = "name: shop" + COMPOSE.replace("build: .", "build: web") + "  common: {build: {}, profiles: [build]}\n"
    web = "FROM shop-common\nCOPY . /web\nRUN --mount=type=cache,target=/cache rmdir /web/logs\n"
    site.commit("one", files={"compose.yaml": compose, "web/Dockerfile": web, "web/.dockerignore": "logs/*", "web/logs/1": "x"})
    assert "drain" not in site.add_source()
    site.run("sync", "--wait")
    site.run("sync", "--rebuild", "--wait")
    assert site.running_code() == {"node1": "one"}

    site.run("source", "update", "shop", "--no-builder")
    site.commit("two")
    site.run_with_docker("sync", "shop", "--build", "--wait")
    assert site.running_code() == {"node1": "two"}

    (site.repository.path / "code").write_text("three")
    (site.repository.path / "compose.yaml").write_text(
        compose.replace("name: shop", "name: own").replace("{}", "., image: shop-common")
    )
    site.run_with_docker("apply", "-f", "compose.yaml", "--build")
    assert site.run("exec", "own_web", "cat", "/code") == "three"


@pytest.mark.parametrize("site", [1], indirect=True)
def test_each_way_to_build_uses_the_existing_image_of_an_inactive_base_until_it_has_built_that(site):
    site.cluster.form(1)
    existing = "127.0.0.1:9/common:7"
    warning = f"so the existing image {existing} is used"
    compose = f"name: shop{COMPOSE}  common: {{build: common, image: '{existing}', profiles: [ci]}}\n"

    def commit(code, base_steps):
        web = f"FROM {existing}\nCOPY code /\n"
        site.commit(code, files={"compose.yaml": compose, "Dockerfile": web, "common/Dockerfile": f"FROM base:1\n{base_steps}"})

    commit("one", "COPY ignored.bin /")
    site.add_source()
    assert "ignored.bin" in site.run("sync", "--wait", code=5)
    site.engine.docker("tag", "base:1", existing)
    assert warning in site.run("sync", "--retry")
    assert site.running_code() == {"node1": "one"}
    assert warning in site.run("status")
    assert "ignored.bin" in site.run("logs", "shop", "--build")

    site.run("source", "update", "shop", "--no-builder")
    commit("two", "COPY other.bin /")
    assert warning in site.run_with_docker("sync", "shop", "--build", "--wait")
    assert site.running_code() == {"node1": "two"}
    apply = ("apply", "-f", "compose.yaml", "-p", "own", "--build")
    assert warning in site.run_with_docker(*apply)

    commit("three", "RUN echo repaired > /base")
    assert warning not in site.run_with_docker("sync", "shop", "--build", "--wait")
    assert site.run("exec", "shop_web", "cat", "/base") == "repaired\n"
    site.run_with_docker(*apply, "--detach")

    commit("four", "COPY ignored.bin /")
    assert warning not in site.run_with_docker("sync", "shop", "--build", "--wait", code=5)
    assert warning not in site.run_with_docker(*apply, code=1)
    tags = site.engine.docker("image", "ls", "--format={{.Repository}}:{{.Tag}}", existing.removesuffix(":7")).split()
    site.engine.docker("rmi", *(tag for tag in tags if tag != existing))
    assert "stackd has built before" in site.run_with_docker(*apply, code=3)


def test_a_build_outlives_its_leader_restarts_with_its_node_and_yields_to_a_newer_commit(site):
    site.cluster.form(1)
    site.commit("one", "RUN sleep 90001; true")
    site.add_source()
    step = site.wait_for_step("sleep 90001")
    site.cluster.eventually(lambda: Path(f"/proc/{step}/oom_score_adj").read_text() == "1000\n", "the step is killed first")
    assert re.search("building on node2, step 3 of 4", site.run("status"))

    site.manager.kill()
    site.manager.start()
    site.cluster.eventually(lambda: "step 3 of 4" in site.manager.cli("status").out, "the new leader follows it", SECONDS)
    os.kill(step, 9)
    site.run("sync", "--wait")
    assert site.started_builds() == 1
    assert "RUN sleep 90001" in site.run("logs", "shop", "--build")

    overtaken = site.commit("two", "RUN sleep 90002")
    site.run("sync")
    step = site.wait_for_step("sleep 90002")
    site.builder.stop()
    site.cluster.eventually(lambda: step not in command_lines(), "the step ends with the daemon")
    site.builder.start()
    step = site.wait_for_step("sleep 90002")

    site.commit("three")
    site.run("sync", "--wait")
    assert step not in command_lines()
    assert site.running_code() == {"node1": "three", "node2": "three"}
    assert site.run("logs", "shop", "--build", "--commit", overtaken).count(": interrupted") == 2


@pytest.mark.needs("registry")
@pytest.mark.parametrize("site", [1], indirect=True)
def test_a_private_base_image_is_pulled_with_the_login_of_the_cluster(site, tmp_path):
    site.cluster.form(1)
    site.engine.docker("rmi", "base:1")  # it has the same layer, which a pull would then skip
    host = site.builder.host_of
    with docker_registry.serving(tmp_path, host) as registry:
        image = busybox_image(form=docker_archive, name="private:1")
        host.call(lambda: docker_registry.push_archive(tmp_path, registry, image))
        site.commit("one", files={"Dockerfile": f"ARG TAG=1\nFROM {registry}/private:$TAG\nCOPY code /\n"})
        site.add_source()
        site.run("sync", "--wait", code=5)

        user, password = docker_registry.USER.split(":")
        login = ("registry", "login", registry, "-u", user, "--ca", tmp_path / "ca.crt", "--host", site.manager.host)
        subprocess.run([*host.enter, *site.manager.program, *login], input=password, text=True, check=True)
        site.run("sync", "shop", "--retry", "--wait")
        site.run("sync", "shop", "--rebuild", "--wait")

    assert site.running_code() == {"node1": "one"}


@pytest.mark.parametrize("site", [1], indirect=True)
def test_an_expired_login_of_the_node_stops_only_the_builds_that_need_it(site):
    site.cluster.form(1)
    with ExitStack() as stack:

        def serve(name, *, is_public=False):
            registry = PublicRegistry() if is_public else FakeRegistry("ann:valid", tokens=True)
            registry.tag("1", registry.blobs.put_image([tar_of({name: name.encode()})], {}))
            return site.builder.host_of.call(lambda: stack.enter_context(registry.serving()))

        public = serve("public", is_public=True)
        private = serve("private")
        locked = serve("locked")
        config = Path(site.builder.environment["DOCKER_CONFIG"])
        write_docker_logins(config, {public: "ann:expired", private: "ann:valid", locked: "ann:expired"})
        site.commit("one", f"COPY --from={public}/shop/web:1 / /\nCOPY --from={private}/shop/web:1 / /")
        site.add_source()
        site.run("sync", "--wait")
        assert site.run("exec", "shop_web", "cat", "/public", "/private") == "publicprivate"
        assert f"{public} refused the `docker login` of {config}/config.json" in site.run("logs", "shop", "--build")

        site.commit("two", f"COPY --from={locked}/shop/web:1 / /")
        assert f"{locked} refused the `docker login` of {config}/config.json" in site.run("sync", "--wait", code=5)

        site.engine.docker("tag", "base:1", f"{locked}/shop/web:1")
        site.commit("three", f"COPY --from={locked}/shop/web:1 /bin/busybox /other\nRUN false")
        assert "docker login" not in site.run("sync", "--wait", code=5)


@pytest.mark.parametrize("site", [1], indirect=True)
def test_a_build_that_fills_the_disk_fails_and_gives_the_space_back(site):
    disk = site.engine.directory / "data"
    site.engine.stop()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=400m", "small", disk], check=True)
    site.engine.start()
    site.engine.docker("load", data=busybox_image(form=docker_archive, name="base:1"))
    site.cluster.form(1)
    site.add_source()
    site.run("sync", "--wait")
    tasks = [task.id for task in site.manager.running_tasks("shop_web")]

    site.commit("two", "RUN while head -c 5000000 /dev/zero >> /greedy; do sleep 0.05; done; echo it was $((50 * 2))% full")
    said = site.run("sync", "--wait", code=5)

    assert "is almost full" in said
    assert "100% full" not in said
    site.cluster.eventually(lambda: os.statvfs(disk).f_bavail * os.statvfs(disk).f_frsize > 330e6, "the space is free again")
    assert [task.id for task in site.manager.running_tasks("shop_web")] == tasks


@pytest.mark.parametrize("site", [1], indirect=True)
def test_a_rebuilt_cluster_builds_its_images(site, tmp_path):
    site.commit("one", files={".stackd-cluster.yaml": "sources:\n  shop: {manages_cluster: true, builder: node1}\n"})

    site.run("cluster", "init", "--advertise-addr", site.manager.address, "--git", site.repository.path, "--manage-cluster")

    assert site.running_code() == {"node1": "one"}
    site.run("cluster", "export", tmp_path / "export")
    assert "builder: node1" in (tmp_path / "export/.stackd-cluster.yaml").read_text()


def test_another_engine_loads_what_was_read_from_the_builders_store(tmp_path):
    with ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(2))
        engines = [
            stack.enter_context(private_dockerd(namespace=host.namespace, hostname=f"node{host.number + 1}"))
            for host in network.hosts
        ]
        engines[1].docker("load", data=busybox_image(form=docker_archive, name="base:1"))
        cluster = stack.enter_context(cluster_of(2, engines=engines, network=network, started=False))
        cluster[1].environment = build_client(tmp_path)
        cluster.start()
        cluster.form(1)
        site = Site(tmp_path, cluster, engines[1])
        site.add_source()
        site.run("sync", "--wait")
        site.commit("two")
        site.run("sync", "--wait")

        assert site.running_code() == {"node1": "two", "node2": "two"}
        assert "docker save" not in site.builder.log.read_text()
        assert "loading all" not in site.manager.log.read_text()


@pytest.mark.parametrize("site", [1], indirect=True)
def test_a_build_gets_its_secret_and_variables_and_shares_them_with_no_log_disk_or_other_stack(site):
    site.cluster.form(1)
    key = re.search(r"age1\w+", site.run("secret", "keygen"))[0]
    steps = (
        "RUN --mount=type=secret,id=token --mount=type=cache,target=/cache echo is $(cat /run/secrets/token);"
        " cat /run/secrets/token /cache/* | wc -c > /size; echo kept > /cache/file\nCOPY .env* /"
    )
    inputs = "build: {context: ., secrets: [token]}\n    x-stackd: {build_env_file: .env}"
    variables = encrypted("TOKEN=t0ken-of-shop\nRELEASE=${STACKD_COMMIT}\n", "RELEASE", recipient=key)
    files = {
        "compose.yaml": COMPOSE.replace("build: .", inputs) + "secrets: {token: {environment: TOKEN}}",
        ".env.enc": variables.decode(),
        ".dockerignore": ".env\nother",
    }

    def inside(stack, command):
        (task,) = site.manager.running_tasks(f"{stack}_web")
        return site.run("exec", task.id, "sh", "-c", command).split()

    site.commit("one", f"{steps}\nRUN --mount=type=secret,id=token echo is $(cat /run/secrets/token); false", files)
    site.add_source()
    said = site.run("sync", "--wait", code=5)
    assert "is ***" in said
    assert "a step prints the secret token" in said
    assert "t0ken" not in said
    commit = site.commit("two", steps)
    site.run("sync", "--wait")
    assert inside("shop", "cat /size /.env*") == ["13", f"RELEASE={commit}"]

    other = COMPOSE.replace("build: .", "build: ..")
    site.commit("two", steps, {"other/compose.yaml": other})
    site.run("sync", "--wait")
    assert inside("other", "cat /size") == ["0"]
    search = ["grep", "-rl", "t0ken-of", site.builder.log, site.builder.data]
    assert not subprocess.run(search, capture_output=True, check=False).stdout
