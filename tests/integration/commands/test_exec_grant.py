"""A deployer whom an admin has granted `--exec` debugs the own stack, and loses the sessions with the grant."""

import json
from contextlib import chdir
from pathlib import Path

import pytest

from tests.integration.commands.stacks_support import IMAGE, a_service, a_stack, file_in_task
from tests.integration.commands.terminal_support import Terminal
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.hosts.node import WAIT_SECONDS
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("root", "net")

ADD = "user add dev --role deployer --stacks shop"
DEV = "--context ./dev.json"


def test_a_granted_user_reaches_only_the_own_stack_until_the_grant_is_revoked(stackd, node, tmp_path):
    Path("blog.yaml").write_text(a_stack({"web": a_service(volumes=["data:/data"])}, volumes={"data": {}}))
    services = {
        "web": a_service(),
        "host": a_service(volumes=[f"{tmp_path}:/host:ro"]),
        "reader": a_service(volumes=["blog_data:/data:ro"]),
    }
    Path("shop.yaml").write_text(a_stack(services, volumes={"blog_data": {"external": True}}))
    stackd("apply -f blog.yaml")
    stackd("apply -f shop.yaml")

    stackd(f"{ADD} --out dev.json")
    assert "--exec" in stackd(f"exec {DEV} shop_web true", code=3).err
    assert "can read all secrets of the stacks shop" in stackd(f"{ADD} --exec").err
    assert [user["may_exec"] for user in stackd.items("user ls")] == [True]

    assert stackd(f"exec {DEV} -i shop_web cat", stdin="typed\n").out == "typed\n"
    assert stackd(f"run {DEV} shop_web sh -c 'echo $RELEASE'").out == "1\n"
    with stackd.in_background(f"port-forward {DEV} --json shop_web :8000") as forward:
        address = json.loads(forward.stdout.readline())["address"]
        assert stackd.get(f"http://{address}/") == "release 1\n"
    audit = [event for event in stackd.items("events --audit") if "dev" in str(event["principal"])]
    assert {"exec of cat", "forwarding a connection to port 8000"} <= {event["message"] for event in audit}

    assert "is limited to the stacks shop" in stackd(f"exec {DEV} blog_web true", code=3).err
    assert "not on the user's allowlist" in stackd(f"run {DEV} shop_host true", code=3).err
    assert 'volume "blog_data"' in stackd(f"port-forward {DEV} shop_reader :8000", code=3).err
    stackd(f"cp {DEV} shop_web:/tmp/index.html page", code=3)

    with stackd.in_background(f"exec {DEV} shop_web sh -c 'echo $$; exec sleep 600'") as session:
        process = file_in_task(node, f"/proc/{int(session.stdout.readline())}")
        assert process.exists()
        stackd(ADD)
        assert session.wait(WAIT_SECONDS) == 3
        assert "revoked or reduced" in session.stderr.read()
    node.eventually(lambda: not process.exists(), "the command has ended")


@pytest.fixture
def on_docker(tmp_path):
    with network_of_hosts(1) as network, private_dockerd(namespace=network.hosts[0].namespace, hostname="node1") as engine:
        engine.import_image(IMAGE, busybox_archive())
        with cluster_of(1, engines=[engine], network=network) as cluster, chdir(tmp_path):
            cluster.form(1)
            yield Terminal(cluster[0], tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("terminal", ["stackd", pytest.param("on_docker", marks=pytest.mark.needs("docker", "busybox"))])
def test_no_command_follows_a_link_out_of_the_allowlist_and_all_end_with_their_user(terminal, request, tmp_path):
    stackd = request.getfixturevalue(terminal)
    node = stackd.node
    allowed, private = tmp_path / "allowed", tmp_path / "private"
    (allowed / "uploads").mkdir(parents=True)
    private.mkdir()
    (allowed / "linked").symlink_to(private)
    services = {name: a_service(volumes=[f"{allowed}/{name}:/data:ro"]) for name in ("uploads", "linked")}
    Path("shop.yaml").write_text(a_stack(services))
    stackd("apply -f shop.yaml")
    stackd(f"{ADD} --exec --allow {allowed} --out dev.json")

    assert f"resolves to {private}" in stackd(f"run {DEV} shop_linked ls /data", code=125).err
    assert f"resolves to {private}" in stackd(f"exec {DEV} shop_linked ls /data", code=125).err
    stackd(f"exec {DEV} shop_uploads ls /data")
    command = "shop_uploads sh -c 'echo $$; exec sleep 600'"
    with stackd.in_background(f"run {DEV} {command}") as one_off, stackd.in_background(f"exec {DEV} {command}") as session:
        assert one_off.stdout.readline()
        process = file_in_task(node, f"/proc/{int(session.stdout.readline())}", "shop_uploads")
        assert process.exists()
        stackd("user rm dev")
        assert (one_off.wait(WAIT_SECONDS), session.wait(WAIT_SECONDS)) == (3, 3)
    node.eventually(lambda: not process.exists(), "the command has ended")
    node.eventually(lambda: sum(service.running for service in node.services().values()) == 2, "the one-off is stopped")
