"""Servers and programs that the pages take for granted. The servers run on the reader's first host."""

import os
import signal
import subprocess
from contextlib import contextmanager

from tests.support.hosts.dockerd import private_dockerd
from tests.support.images.rootfs import busybox_archive
from tests.support.servers.docker_registry import HTPASSWD

GIT_URL = "https://git.example.org/ops.git"


def service(image, **keys):
    """Return a service for a stack file of the test's own, whose rollouts are short."""
    return {"image": image, **keys, "deploy": {"update_config": {"monitor": "1s"}, **keys.get("deploy", {})}}


def one_service(image, **keys):
    return {"services": {"web": service(image, **keys)}}


def with_image(image, overlay):
    """Return a page's keys for `compose.stackd.yaml` as a whole stack file, whose services all run one image."""
    services = {name: service(image, **keys) for name, keys in overlay["services"].items()}
    return overlay | {"services": services}


def admin_tools(user):
    """Make `sudo` and `ssh HOST` run their command on the same host, and apt only check that it could install the packages."""
    user.program("sudo", 'exec "$@"')
    user.program("ssh", 'shift; exec "$@"')
    for name in ("apt", "apt-get"):
        user.program(name, f'exec /usr/bin/{name} --simulate "$@"')


def clone(user):
    """Enter ~/ops, the clone of an empty repository that takes the place of `GIT_URL`."""
    user.words[GIT_URL] = user.home / "git/ops.git"
    user.type("git init -q --bare ~/git/ops.git; git clone -q ~/git/ops.git ~/ops; cd ~/ops")


def push(user):
    commit = user.commit("~/ops")
    user.type("git -C ~/ops push -qu origin HEAD")
    return commit


def certificate(user, *names):
    """Make the names lead to the first host. Return the paths of a self-signed certificate for them, and of its key."""
    user.resolve(*names)
    user.type(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 -subj /CN=test "
        f"-addext subjectAltName=DNS:{',DNS:'.join(names)} -out ~/chain.pem -keyout ~/key.pem"
    )
    return user.home / "chain.pem", user.home / "key.pem"


@contextmanager
def running(user, command, port=None, on=None):
    """Run a command line in the background, wait until it listens on the port, and provide a function for its output."""
    log = user.home / f"background-{len(list(user.home.glob('background-*')))}"
    node = on or user.manager
    user.type("true", node)  # saves that node's variables in the session
    arguments = [*node.where, *user.with_own_names, "bash", "-c", f". {user.home}/.session; {command}"]
    with (
        log.open("w") as file,
        subprocess.Popen(arguments, stdin=subprocess.DEVNULL, stdout=file, stderr=file, env={}, process_group=0) as process,
    ):
        try:
            if port:
                user.until(lambda: f":{port} " in node.host_of.run("ss", "-Hltn"), f"{command} listens")
            yield log.read_text
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            print(f"$ {command} &\n{log.read_text()[-2000:]}")


def sshd(user):
    """Run an SSH server with the host key ~/host, which accepts ~/deploy_key."""
    user.type("mkdir -p /run/sshd; ssh-keygen -qt ed25519 -N '' -f ~/host")
    settings = f"HostKey {user.home}/host\nAuthorizedKeysFile {user.home}/deploy_key.pub\nStrictModes no\nPidFile none\n"
    return running(user, f"/usr/sbin/sshd -De -f {user.write('sshd_config', settings)}", 22)


def registry(user, address, pair=None, *, private=False):
    """Run a registry, with TLS if it gets a `certificate`. All of a reader's registries have the same images."""
    settings = {"version": 0.1, "storage": {"filesystem": {"rootdirectory": f"{user.home}/images"}}, "http": {"addr": address}}
    if pair:
        settings["http"]["tls"] = {"certificate": str(pair[0]), "key": str(pair[1])}
    if private:
        settings["auth"] = {"htpasswd": {"realm": "test", "path": str(user.write("people", HTPASSWD))}}
    return running(user, f"docker-registry serve {user.write(f'{address}.yml', settings)}", address.rpartition(":")[2])


@contextmanager
def builder(user):
    """Give the reader a Docker Engine that has the image `busybox`, and runs none of the cluster's tasks."""
    with private_dockerd(namespace=user.manager.host_of.namespace) as engine:
        engine.import_image("busybox:latest", busybox_archive(), "ENV PATH=/bin")
        user.type(f"export DOCKER_HOST={engine.url}")
        yield
