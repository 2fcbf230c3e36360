"""A laptop whose user has no root, a private Gitea beside it, and servers that it reaches with ssh."""

import hashlib
import os
import shlex
import shutil
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

from stackd.util.build_commit import build_commit
from stackd.util.source_files import source_files
from tests.integration.install.conftest import ROOT, package_in
from tests.manual.pages import Page
from tests.support.builders.sources import write
from tests.support.cache_lock import cache_lock
from tests.support.hosts.booted_debian import CACHE, booted_debian, server_tree
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.servers.gitea import gitea_server
from tests.vm.servers import guest_network, guest_servers

ON_GUESTS = bool(os.environ.get("STACKD_VM"))
"""Whether the servers are virtual machines, as with `make test-vm`, rather than namespaces."""
SLOWDOWN = 10 if ON_GUESTS else 1
"""The factor for the tests' own time limits."""

README = Page("../README.md")
SITE = {
    "Dockerfile": 'FROM scratch\nCOPY busybox /\nCOPY www /www\nCMD ["/busybox", "httpd", "-f", "-p", "8000", "-h", "/www"]\n',
    "www/index.html": "one",
}


def cached(name, create):
    """Return a folder that `create` has filled, and keep it until stackd's source changes."""
    folder = CACHE / name
    source = b"".join(path.read_bytes() for _, path in sorted(source_files().items()))
    stamp = folder / hashlib.sha256(build_commit().encode() + source).hexdigest()
    with cache_lock(folder):
        if not stamp.exists():
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir(parents=True)
            create(folder)
            stamp.touch()
    return folder


def current_package():
    def build(folder):
        subprocess.run(["make", "deb", f"DEB_ARGS=--out {folder}"], cwd=ROOT, check=True)

    return package_in(cached("package", build))


def login_with_sudo(server):
    """Move the laptop's key from root to a user who may use sudo, and return that user's login."""
    server.run(
        """
        useradd --create-home admin
        cp -r /root/.ssh ~admin
        sed -i '/ ann@/d' /root/.ssh/authorized_keys
        chown -R admin: ~admin/.ssh
        echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
        """
    )
    return f"admin@{server.address}"


class Laptop:
    def __init__(self, system, root, gitea, servers):
        self.system = system
        self.gitea = gitea
        self.servers = servers
        self.home = root / "home/ann"
        self.url = f"{gitea.address}/example/shop.git"
        self.git_options = "--token-file ~/token --ca ~/gitea.pem"

    def run(self, script, code=0, on=None):
        """Run a script in the checkout, and return its output. `on` has what to do once a line contains a text."""
        left = dict(on or {})
        command = self.system.command(f"runuser --login ann -c {shlex.quote(f'cd shop && {script}')}")
        print(f"$ {script}")
        output = ""
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
            try:
                for line in map(bytes.decode, process.stdout):
                    print(line, end="", flush=True)
                    output += line
                    for text in [text for text in left if text in line]:
                        left.pop(text)()
                process.wait()
            finally:
                process.kill()
        assert (process.returncode, list(left)) == (code, []), output
        return output

    def reworded(self, command):
        """Put these servers and this repository in place of the manual's examples."""
        for number, server in enumerate(self.servers, 7):
            command = command.replace(f"203.0.113.{number}", server.address)
        return command.replace("https://git.example.org/ops.git", f"{self.url} {self.git_options}")

    def push(self, files):
        write(self.home / "shop", files)
        self.system.run("chown -R ann: /home/ann/shop")
        self.run("git add . && git commit -qm change && git push -qu origin main")

    def copy(self, path):
        """Copy a file into the home directory, and return its name for the shell."""
        shutil.copy(path, self.home)
        return f"~/{Path(path).name}"


@contextmanager
def laptop_and_servers(folder, repository, tree, count):
    """Boot `count` servers from a tree, and a laptop whose user has installed stackd from a git URL."""
    with ExitStack() as exits:
        if ON_GUESTS:
            own = exits.enter_context(guest_network())
        else:
            *hosts, own = exits.enter_context(network_of_hosts(count + 1)).hosts
        laptop_tree = server_tree("trixie", "laptop", "pipx", "git", "curl", "ca-certificates")
        system = exits.enter_context(booted_debian(laptop_tree, folder / "laptop", own, "", is_laptop=True))
        _install_python(folder / "laptop")
        system.run("useradd -m -s /bin/bash ann; runuser -u ann -- ssh-keygen -q -t ed25519 -N '' -f ~ann/.ssh/id_ed25519")
        key = system.run("cat ~ann/.ssh/id_ed25519.pub")
        if ON_GUESTS:
            servers = exits.enter_context(guest_servers(tree, count, folder, key))
        else:
            servers = []
            for number, host in enumerate(hosts, 1):
                host.run("ip", "route", "replace", "default", "via", own.address)
                servers.append(exits.enter_context(booted_debian(tree, folder / f"node{number}", host, key)))
        gitea = exits.enter_context(gitea_server(own.enter, f"https://{own.address}:3000"))
        laptop = Laptop(system, folder / "laptop", gitea, servers)
        _set_up_home(laptop, repository)
        laptop.run(f"git init -qb main && git remote add origin {laptop.url}")
        _install_stackd(laptop)
        yield laptop


def _install_python(root):
    """Give the laptop a Python 3.14, which Debian lacks. With that of the package, this shows that a node can assemble too."""
    script = """
        dpkg-deb --fsys-tarfile "$0" | tar -x --exclude=./usr/lib/stackd/packages ./usr/lib/stackd
        usr/lib/stackd/bin/python3 -m compileall -q -s . -p / ./usr/lib/stackd/lib
        ln -s /usr/lib/stackd/bin/$(readlink usr/lib/stackd/bin/python3) usr/local/bin/
    """
    subprocess.run(["sh", "-ec", script, current_package()], cwd=root, check=True)


def _set_up_home(laptop, repository):
    gitea = laptop.gitea
    git_settings = "[user]\nname = test\nemail = test@example.org\n[credential]\nhelper = store\n"
    files = {
        ".gitconfig": f"{git_settings}[http]\nsslCAInfo = ~/gitea.pem\n",
        ".git-credentials": gitea.address.replace("//", f"//example:{gitea.token}@") + "\n",
        ".ssh/config": "StrictHostKeyChecking accept-new\n",
        "gitea.pem": gitea.certificate.read_text(),
        "token": gitea.token,
    }
    write(laptop.home, files)
    (laptop.home / "shop").mkdir()
    shutil.copy(shutil.which("busybox"), laptop.home / "shop")
    shutil.copytree(repository / ".git", laptop.home / "stackd.git")
    laptop.system.run("chown -R ann: /home/ann")


def _install_stackd(laptop):
    def install(folder):
        laptop.run(README["Install"].command().replace("https://git.example.org", "file://localhost/home/ann"))
        subprocess.run(["cp", "--archive", laptop.home / ".local", folder], check=True)

    installed = cached("pipx", install) / ".local"
    if not (laptop.home / ".local").exists():
        subprocess.run(["cp", "--archive", installed, laptop.home], check=True)
