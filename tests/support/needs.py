"""Named machine requirements that tests and benchmarks can declare, with a check for each."""

from __future__ import annotations

import os
import shutil
import subprocess
from functools import cache, partial
from pathlib import Path

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
AXE = Path(__file__).parents[2] / "build/axe/node_modules/axe-core/axe.min.js"
POSTGRES = next((path.parent for path in sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), reverse=True)), None)
"""Directory of Debian's PostgreSQL server binaries, which are not on the PATH."""
POSTGRES_NEXT = (Path(__file__).parents[2] / "build/postgres-next").resolve()
"""Prefix of conda-forge's PostgreSQL, whose major version is later than Debian's."""
FAKETIME = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)

_ROOT_PACKAGES = {"curl": "curl", "ip": "iproute2", "iptables": "iptables", "nft": "nftables", "ps": "procps"}
"""The Debian package of each program that any test that needs root may run."""


def _search_path() -> str:
    return os.environ.get("PATH", "") + ":/usr/sbin:/sbin"


def _program(name: str) -> str | None:
    return None if shutil.which(name, path=_search_path()) else f"no {name}"


def _busybox() -> str | None:
    """Check for a busybox that runs in an otherwise empty image. Debian's package `busybox` needs the host's libraries."""
    path = shutil.which("busybox")
    if path is None or b"/ld-" in Path(path).read_bytes()[:4096]:  # the path of the dynamic linker follows the ELF header
        return "no static busybox (apt install busybox-static)"
    return None


def _user_namespaces() -> str | None:
    done = subprocess.run(["unshare", "--map-root-user", "--mount", "true"], capture_output=True, check=False)
    return "user namespaces aren't allowed" if done.returncode else None


@cache
def _root() -> str | None:
    """Check for root, and for the programs with which privileged tests set up hosts and images."""
    if os.geteuid() != 0:
        return "not root"
    missing = [package for program, package in _ROOT_PACKAGES.items() if _program(program)]
    missing += ["busybox-static"] if _busybox() else []
    return f"tests that run as root need more programs (apt install {' '.join(missing)})" if missing else None


def _docker() -> str | None:
    return _root() or _program("dockerd")


def _docker_stack_config() -> str | None:
    if _program("docker") is None:
        done = subprocess.run(["docker", "stack", "config", "--help"], capture_output=True, text=True, check=False)
        if "--compose-file" in done.stdout:
            return None
    return "no Docker client with `docker stack config` (version 23 or later)"


def _debootstrap() -> str | None:
    if Path("/usr/bin/python3").resolve().name != "python3.11":
        return "packages for this system's Python don't work with Debian 12's"
    return None if shutil.which("debootstrap", path=_search_path()) else "no debootstrap"


def _private_binfmt() -> str | None:
    mount = ["unshare", "--map-root-user", "--mount", "mount", "-t", "binfmt_misc", "none", "/mnt"]
    done = subprocess.run(mount, capture_output=True, check=False)
    return "a user namespace can't have its own binfmt_misc, which needs Linux 6.7" if done.returncode else None


def _wireguard() -> str | None:
    missing = [tool for tool in ("wg", "wireguard-go") if not shutil.which(tool, path=_search_path())]
    return f"missing: {', '.join(missing)}" if missing else None


def _s3() -> str | None:
    """Check that rclone can serve S3. Debian's build cannot."""
    if not shutil.which("rclone"):
        return "no rclone"
    done = subprocess.run(["rclone", "serve", "s3", "--help"], capture_output=True, text=True, check=False)
    return None if "--auth-key" in done.stdout else "this rclone cannot serve S3"


def _postgres() -> str | None:
    return None if POSTGRES else "no PostgreSQL server"


def _postgres_next() -> str | None:
    if POSTGRES_NEXT.exists():
        return None
    return f"no PostgreSQL 18 (micromamba create -p {POSTGRES_NEXT} -c conda-forge postgresql=18)"


def _applications() -> str | None:
    """Check for the Debian packages from which `tests.support.images.applications` builds its images, except PostgreSQL."""
    programs = ("redis-server", "nginx", "cron", "runsvdir")
    missing = [name for name in programs if not shutil.which(name, path=_search_path())]
    missing += [name for name in ("gunicorn", "psycopg2") if not Path("/usr/lib/python3/dist-packages", name).is_dir()]
    return f"missing: {', '.join(missing)}" if missing else None


def _chromium() -> str | None:
    return None if CHROMIUM else "no Chromium"


_CHECKS = {
    "root": _root,
    "docker": _docker,
    "net": _root,
    "loop": lambda: _program("mkfs.ext4") or (None if Path("/dev/loop-control").exists() else "no loop devices"),
    "busybox": _busybox,
    "userns": _user_namespaces,
    "git": partial(_program, "git"),
    "gpg": partial(_program, "gpg"),
    "jq": partial(_program, "jq"),
    "htpasswd": partial(_program, "htpasswd"),
    "pipx": partial(_program, "pipx"),
    "podman": partial(_program, "podman"),
    "ps": partial(_program, "ps"),
    "ssh-keygen": partial(_program, "ssh-keygen"),
    "sshd": partial(_program, "sshd"),
    "python3.11": partial(_program, "/usr/bin/python3.11"),
    "systemd": partial(_program, "systemd-analyze"),
    "debootstrap": _debootstrap,
    "binfmt": _private_binfmt,
    "registry": partial(_program, "docker-registry"),
    "wireguard": _wireguard,
    "chromium": _chromium,
    "axe": lambda: None if AXE.exists() else "no axe-core (npm install --prefix build/axe axe-core)",
    "faketime": lambda: None if FAKETIME else "no libfaketime",
    "certutil": partial(_program, "certutil"),
    "restic": partial(_program, "restic"),
    "gitea": partial(_program, "gitea"),
    "sops": partial(_program, "sops"),
    "postgres": _postgres,
    "postgres-next": _postgres_next,
    "stores": lambda: _program("mariadb-install-db") or _program("rabbitmq-server") or _program("sqlite3"),
    "sqlite3": partial(_program, "sqlite3"),
    "patroni": lambda: _program("patroni") or _program("etcd") or _program("etcdctl"),
    "applications": _applications,
    "apparmor": partial(_program, "apparmor_parser"),
    "s3": _s3,
    "haproxy": partial(_program, "haproxy"),
    "knot": partial(_program, "knotd"),
    "keepalived": partial(_program, "keepalived"),
    "pebble": partial(_program, "pebble"),
    "ufw": partial(_program, "ufw"),
    "firewalld": partial(_program, "firewalld"),
    "docker-compose": partial(_program, "docker-compose"),
    "docker-stack-config": _docker_stack_config,
    "ansible": partial(_program, "ansible-playbook"),
    "prometheus": partial(_program, "prometheus"),
    "traefik": partial(_program, "traefik"),
    "actionlint": partial(_program, "actionlint"),
}


def lack_of(need: str) -> str | None:
    """Return the reason why this machine doesn't meet the requirement `need`, or None if it does."""
    return _CHECKS[need]()
