"""One probe program sees the same on Docker and on the process executor, under a matrix of images and service settings.

Whatever differs must be in DIFFERENCES, and each of those has a row in docs/specification/nodes.md.
"""

from __future__ import annotations

import json
import struct
import tarfile
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import RunningNode, running_node
from tests.support.images import archives
from tests.support.images.archives import busybox_image, docker_archive, entry, layer

pytestmark = [pytest.mark.needs("root", "net", "docker"), pytest.mark.timeout(600)]

PROBE = Path(archives.__file__).with_name("probe.sh").read_bytes()
MANUAL = Path(__file__).parents[3] / "docs/specification/nodes.md"
DIRECTORY, SYMLINK = tarfile.DIRTYPE, tarfile.SYMTYPE
CAP_NET_RAW, CAP_MKNOD = 1 << 13, 1 << 27
FILE_CAPABILITY = {
    "SCHILY.xattr.security.capability": struct.pack("<5I", 0x2000001, CAP_NET_RAW, 0, 0, 0).decode(errors="surrogateescape")
}


class Case(NamedTuple):
    """A service's settings, and the configuration and additional layers of its image."""

    service: dict[str, Any]
    image: dict[str, Any] | None = None
    layers: tuple[bytes, ...] = ()


class Difference(NamedTuple):
    """An accepted difference: patterns of the cases and observations, and the first column of its row in the manual."""

    case: str
    observation: str
    row: str


def base_layer() -> bytes:
    return layer(
        entry("probe", PROBE, mode=0o755),
        entry("etc/passwd", b"root:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\n"),
        entry("etc/group", b"root:x:0:\nwheel:x:10:root\napp:x:1001:\nstaff:x:50:app\naudio:x:29:\n"),
        entry("var/run", kind=SYMLINK, link="../run"),
        entry("link", kind=SYMLINK, link="/not/there"),
        entry("memory-covered", kind=DIRECTORY, mode=0o750),
        entry("data", kind=DIRECTORY, mode=0o2770, uid=1000, gid=50),
        entry("data/file", b"x", uid=1000, mode=0o4750, mtime=1_000_000),
        entry("data/hard", kind=tarfile.LNKTYPE, link="data/file", uid=1000, mode=0o4750, mtime=1_000_000),
        entry("data/soft", kind=SYMLINK, link="file", uid=1000, mtime=2_000_000),
        entry("data/inner", kind=DIRECTORY, mode=0o700, uid=1000),
        entry("data/inner/fifo", kind=tarfile.FIFOTYPE, mtime=3_000_000),
    )


def privileged_programs() -> bytes:
    busybox = Path("/bin/busybox").read_bytes()
    return layer(entry("opt", kind=DIRECTORY), entry("opt/grep", busybox, mode=0o755, pax_headers=FILE_CAPABILITY))


def unusual_layers() -> tuple[bytes, ...]:
    lower = layer(
        *(entry(name, kind=DIRECTORY) for name in ("odd", "odd/opaque", "odd/becomes-file")),
        *(entry(f"odd/{name}", b"x") for name in ("deleted", "opaque/old", "becomes-file/old", "becomes-directory")),
    )
    upper = layer(
        *(entry(name, kind=DIRECTORY) for name in ("odd", "odd/opaque", "odd/becomes-directory")),
        *(entry(f"odd/{name}") for name in (".wh.deleted", "opaque/.wh..wh..opq", "opaque/new", "becomes-file", "ü" * 120)),
        entry("odd/zero", kind=tarfile.CHRTYPE, devmajor=1, devminor=5, mode=0o666),
        entry("odd/far-owner", uid=3_000_000, gid=3_000_000, mode=0),
        entry("disk", kind=tarfile.BLKTYPE, devmajor=7, devminor=0),
        entry("etc/resolv.conf", kind=SYMLINK, link="../run/resolvconf/resolv.conf"),
        entry("etc/hosts", kind=SYMLINK, link="/nowhere"),
    )
    return lower, upper


def quick_cases() -> dict[str, Case]:
    return {
        "plain": Case({}),
        "user": Case(
            {
                "volumes": ["seeded:/data", "linked:/link/below", "/data/inner"],
                "tmpfs": ["/memory", "/memory-covered"],
                "configs": [{"source": "script", "target": "/var/run/script", "mode": 0o555}],
                "environment": {
                    "PROBE_TREES": "/data",
                    "PROBE_MOUNTS": "/data /data/inner /not/there/below /memory /memory-covered /run/script",
                    "PROBE_COMMAND": "/opt/grep CapEff /proc/self/status; /run/script; stat -c %a /memory /memory-covered",
                },
            },
            {"User": "app", "WorkingDir": "/made/here", "Cmd": ["a b", "c"], "StopSignal": "SIGRTMIN+3"},
            (privileged_programs(),),
        ),
        "init": Case({"init": True, "user": "1000", "read_only": True}),
    }


def other_cases() -> dict[str, Case]:
    limits = {"resources": {"limits": {"memory": "64M", "pids": 100}}}
    files = "memory.max pids.max memory/memory.limit_in_bytes pids/pids.max"
    odd = {"PROBE_TREES": "/odd", "PROBE_COMMAND": "head -c 3 /odd/zero | wc -c"}
    capability = {"PROBE_COMMAND": "/opt/grep CapEff /proc/self/status"}
    return {
        "no-init": Case({"init": False, "stdin_open": True}),
        "terminal": Case({"tty": True, "user": "app"}),
        "terminal-init": Case({"tty": True, "init": True}),
        "unknown-user": Case({"user": "4242", "group_add": ["audio", "77"]}),
        "user-and-group": Case({"user": "app:audio", "working_dir": "/root"}),
        "capabilities": Case({"cap_drop": ["ALL"], "cap_add": ["NET_ADMIN"], "sysctls": {"net.ipv4.ping_group_range": "1 2"}}),
        "no-new-privileges": Case(
            {"user": "app", "security_opt": ["no-new-privileges:true"], "environment": capability}, {}, (privileged_programs(),)
        ),
        "cgroups": Case({"deploy": limits, "environment": {"PROBE_COMMAND": f"cd /sys/fs/cgroup; cat {files} 2> /dev/null"}}),
        "limits": Case({"ulimits": {"nofile": 500, "core": 0}, "shm_size": "8m", "oom_score_adj": 200}),
        "names": Case({"hostname": "mine", "extra_hosts": ["other:192.0.2.1"], "dns_opt": ["timeout:1"]}),
        "environment": Case({"environment": {"B": "service", "HOME": ""}}, {"Env": ["PATH=/bin", "A=x=y", "B=image"]}),
        "entrypoint": Case({"entrypoint": ["/probe", "own"]}, {"Cmd": ["dropped"]}),
        "command": Case({"command": ["own"]}, {"Cmd": ["replaced"]}),
        "image-volume": Case({"environment": {"PROBE_TREES": "/data /fresh"}}, {"Volumes": {"/data": {}, "/fresh": {}}}),
        "no-copy": Case(
            {
                "volumes": [{"type": "volume", "source": "bare", "target": "/data", "volume": {"nocopy": True}}],
                "environment": {"PROBE_TREES": "/data"},
            }
        ),
        "read-only-volume": Case(
            {"volumes": ["fixed:/data:ro"], "environment": {"PROBE_TREES": "/data", "PROBE_MOUNTS": "/data"}}
        ),
        "unusual-layers": Case({"environment": odd}, {}, unusual_layers()),
    }


DIFFERENCES = (
    Difference("*init", "files.root", "`init: true`"),
    Difference("*init", "files.dev", "`init: true`"),
    Difference("unusual-layers", "files.root", "device files in layers"),
)


@pytest.fixture(scope="module")
def nodes() -> Iterator[tuple[RunningNode, RunningNode]]:
    with private_dockerd() as engine, running_node("docker", engine) as docker, running_node("process") as process:
        yield docker, process


def deploy(node: RunningNode, stack: str, cases: dict[str, Case]) -> None:
    images = {name: f"probe:{name if case.image or case.layers else 'plain'}" for name, case in cases.items()}
    for image, case in {images[name]: case for name, case in cases.items()}.items():
        settings = {"Entrypoint": ["/probe"], **(case.image or {})}
        node.load_image(busybox_image(base_layer(), *case.layers, form=docker_archive, name=image, **settings))
    (node.home / "script").write_text("#!/bin/sh\necho the config ran\n")
    services = {name: {"image": images[name], "pull_policy": "never", **case.service} for name, case in cases.items()}
    volumes = {name: {} for name in ("seeded", "linked", "bare", "fixed")}
    document = {"x-stackd": {"executor": "container"}, "services": services, "volumes": volumes}
    file = node.home / f"{stack}.yaml"
    file.write_text(json.dumps({**document, "configs": {"script": {"file": "script"}}}))
    done = node.cli("apply", "-f", file, "--yes", "--detach")
    assert done.code == 0, done.err


def observe(node: RunningNode, service: str) -> dict[str, str]:
    """Return what the probe has logged, and what a command sees that is executed in its task."""

    def finished_log() -> list[str]:
        done = node.cli("service", "logs", service)
        assert done.code == 0, done.err
        lines = [line.partition("| ")[2] for line in (done.out + done.err).splitlines()]
        return lines if "end=yes" in lines else []

    seen = dict(line.partition("=")[::2] for line in node.eventually(finished_log, f"{service} has logged"))
    node.eventually(lambda: node.tasks(service)[0].state == "running", f"{service} runs")
    script = "id; pwd; echo $PPID; env | grep -v ^HOSTNAME= | sort; echo reopened > /dev/stdout; exit 9"
    return {**seen, "exec": repr(node.cli("exec", service, "sh", "-c", script))}


def stop_code(node: RunningNode, service: str) -> str:
    """Replace the service's task, and return the exit code with which the old one has stopped."""
    (old,) = node.tasks(service)
    assert node.cli("service", "update", "--force", "--detach", service).code == 0
    ended = node.eventually(lambda: [one for one in node.history(service) if one.id == old.id and one.exit_code], "it stops")
    return str(ended[0].exit_code)


def comparable(name: str, value: str) -> str:
    """Remove the two documented differences that all tasks have from an observation: MKNOD and /.stackd."""
    if name.startswith("process.Cap"):
        return f"{int(value.strip(' |'), 16) & ~CAP_MKNOD:x}"
    return value.replace(".stackd|", "") if name == "files.root" else value


@pytest.mark.parametrize("cases", [quick_cases, pytest.param(other_cases, marks=pytest.mark.long)])
def test_probe_sees_the_same_on_both_executors(nodes: tuple[RunningNode, RunningNode], cases: Any) -> None:
    stack, matrix = cases.__name__.removesuffix("_cases"), cases()
    for node in nodes:
        deploy(node, stack, matrix)
    unexplained = []
    for name in matrix:
        docker, process = ({**observe(node, f"{stack}_{name}"), "stop": stop_code(node, f"{stack}_{name}")} for node in nodes)
        for key in sorted(docker.keys() | process.keys()):
            values = [comparable(key, seen.get(key, "missing")) for seen in (docker, process)]
            is_known = any(fnmatch(name, one.case) and fnmatch(key, one.observation) for one in DIFFERENCES)
            if values[0] != values[1] and not is_known:
                unexplained.append(f"{name}: {key}\n  docker:  {values[0][:600]}\n  process: {values[1][:600]}")
    assert not unexplained, "\n".join(unexplained)


def test_manual_has_a_row_for_each_accepted_difference() -> None:
    assert [one.row for one in DIFFERENCES if f"\n| {one.row} |" not in MANUAL.read_text()] == []
