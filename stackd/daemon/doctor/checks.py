"""What the facts of a host mean for whoever wants to run tasks there, and the command that mends it. Pure.

A problem keeps tasks or the node from running; a warning is something that some of them will miss. Commands are Debian's where
the host is one (or takes after it), words elsewhere.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from stackd.api.views import NetworkNodeView
from stackd.base.errors import StackdError
from stackd.daemon.doctor.facts import Engine, HostFacts, PortWay, Room
from stackd.gitops.git import check_version

GIGABYTE = 1_000_000_000
SCARCE_BYTES = 2 * GIGABYTE
"""Room for an image or two, and for the state of a large cluster."""
TOO_FEW_BYTES = GIGABYTE // 10
"""The log of consensus alone may need that much between two snapshots."""
SCARCE_INODES = 20_000
"""An image has some thousand files."""
TOO_FEW_INODES = 500

SCARCE_FILES = 4096
"""A manager has a connection for each node, and each task that is looked at takes some."""
SCARCE_PROCESSES = 1024


class Level(enum.StrEnum):
    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One line of the report. `remedy` is a command, or what to do in words; "" where nothing has to be done. `matters`: who
    starts a first node wants to know it unasked."""

    name: str
    level: Level
    message: str
    remedy: str = ""
    matters: bool = False


def examine(facts: HostFacts) -> tuple[Finding, ...]:
    """Every finding, always in the same order."""
    return (
        _daemon(facts),
        _engine(facts),
        _kernel(facts),
        _limits(facts),
        _publishing(facts),
        *_ports(facts),
        *_networks(facts),
        _clock(facts),
        _disk(facts),
        _files(facts),
        _processes(facts),
        _git(facts),
        _haproxy(facts),
    )


def complaints(findings: Sequence[Finding]) -> tuple[Finding, ...]:
    """What to say unasked: problems first, and of the warnings those that matter."""
    problems = [one for one in findings if one.level is Level.PROBLEM]
    return (*problems, *(one for one in findings if one.level is Level.WARNING and one.matters))


def in_words(finding: Finding) -> str:
    """A finding and what mends it as one line."""
    return f"{finding.message} (mend it: {finding.remedy})" if finding.remedy else finding.message


def _ok(name: str, message: str) -> Finding:
    return Finding(name=name, level=Level.OK, message=message)


def _daemon(facts: HostFacts) -> Finding:
    if not facts.daemon_version:
        return _ok("daemon", f"none runs on {facts.data_dir}; `stackd up DIR` starts one")
    if facts.daemon_version != facts.version:
        text = f"stackd {facts.daemon_version} runs, and this command is {facts.version}"
        return Finding(name="daemon", level=Level.WARNING, message=text, remedy="restart the daemon; tasks go on meanwhile")
    return _ok("daemon", f"stackd {facts.daemon_version} runs on {facts.data_dir}")


def _engine(facts: HostFacts) -> Finding:
    needed = Level.PROBLEM if facts.executor == "docker" else Level.WARNING
    where = facts.engine_address.removeprefix("unix://")
    match facts.engine:
        case Engine.UNASKED:
            return _ok("docker", "not looked for: tasks run as processes, as was asked for")
        case Engine.ANSWERS:
            runs = "tasks run as containers" if facts.uses_docker else "this node runs processes, as it began with them"
            return _ok("docker", f"Docker {facts.engine_version} answers: {runs}")
        case Engine.DENIED:
            return Finding(
                name="docker",
                level=needed,
                message=f"Docker is there, but this user may not use {where}: {_instead(facts)}",
                remedy="sudo usermod -aG docker $USER, then log in anew",
                matters=True,
            )
        case Engine.SILENT:
            return Finding(
                name="docker",
                level=needed,
                message=f"Docker does not answer at {where} ({facts.engine_error}): {_instead(facts)}",
                remedy=_as_root(facts, "systemctl restart docker"),
                matters=True,
            )
        case Engine.NONE:
            return Finding(
                name="docker",
                level=needed,
                message=f"there is no Docker engine: {_instead(facts)}",
                remedy=_install(facts, "docker.io", "Docker"),
                matters=True,
            )


def _instead(facts: HostFacts) -> str:
    """What becomes of tasks without an engine."""
    if facts.executor == "docker":
        return "this node's tasks are containers, and none can be started or stopped"
    if facts.images_trouble:
        return f"tasks run as processes of this host, without images: {facts.images_trouble}"
    return "tasks run as processes of this host, and images with `x-stackd: {executor: container}`"


def _kernel(facts: HostFacts) -> Finding:
    release = f"Linux {facts.kernel}"
    if facts.uses_docker:
        return _ok("kernel", release)
    if facts.confined:
        return Finding(
            name="kernel",
            level=Level.WARNING,
            message=f"root may make no namespaces here, so tasks are plain processes: no volumes or configs ({release})",
            remedy="start the container with --privileged",
            matters=True,
        )
    if not facts.root:
        return Finding(
            name="kernel",
            level=Level.WARNING,
            message=f"without root tasks are plain processes: no volumes, configs, secrets or limits ({release})",
            remedy="run stackd as root",
            matters=True,
        )
    if facts.isolation:
        return Finding(
            name="kernel",
            level=Level.PROBLEM,
            message=f"a task can't have a network of its own: {facts.isolation} ({release})",
            remedy="after an update of the kernel: reboot; else one with bridge and veth",
        )
    return _ok("kernel", f"{release}; tasks have namespaces and a network of their own")


def _limits(facts: HostFacts) -> Finding:
    if not facts.groups and facts.uses_docker:
        return _ok("limits", "Docker sees to them")
    if not facts.groups:
        text = "no control groups to write to: tasks that ask for limits are refused"
        if facts.confined or not facts.root:
            return _ok("limits", text)  # what is said of the kernel covers it
        return Finding(name="limits", level=Level.WARNING, message=text, remedy="mount /sys/fs/cgroup writable")
    version = f"control groups version {facts.groups}"
    if facts.unlimited:
        return Finding(
            name="limits",
            level=Level.WARNING,
            message=f"{version} can't limit {' and '.join(facts.unlimited)}: tasks that ask for it are refused",
            remedy="add cgroup_enable=memory to the kernel's command line" if "memory" in facts.unlimited else "",
        )
    return _ok("limits", f"{version} limit memory, cpus and pids")


def _publishing(facts: HostFacts) -> Finding:
    if facts.uses_docker:
        return _ok("publishing", "published ports lead to containers")
    match facts.port_way:
        case PortWay.RULES:
            return _ok("publishing", f"published ports: {facts.port_reason}")
        case PortWay.RELAY:
            return Finding(
                name="publishing",
                level=Level.WARNING,
                message=f"published ports take a relay: {facts.port_reason}",
                remedy="" if facts.has_nftables else _install(facts, "nftables", "nftables"),
            )
        case PortWay.DIRECT:
            return _ok("publishing", f"published ports: {facts.port_reason}")


def _ports(facts: HostFacts) -> Iterator[Finding]:
    if not facts.taken_ports:
        yield _ok("ports", f"no other program has a port that stackd needs ({facts.ports_seen} checked)")
    for taken in facts.taken_ports:
        port, holder = taken.port, f" by {taken.holder}" if taken.holder else ""
        name = f"port {port.number}/{port.protocol}"
        if port.service:
            text = f"{name}, which {port.service} publishes, is taken{holder}"
            yield Finding(name="ports", level=Level.PROBLEM, message=text, remedy="end that program, or publish another port")
        else:
            text = f"{name} ({port.use}) is taken{holder}"
            yield Finding(name="ports", level=Level.WARNING, message=text, remedy="stackd cluster init --listen-addr HOST:PORT")


def _networks(facts: HostFacts) -> Iterator[Finding]:
    """How containers get their networks, and whether tasks have theirs."""
    if facts.uses_docker and facts.engine_networks:
        yield _ok("networks", f"those of Docker: {facts.engine_networks}")
    elif facts.uses_docker and facts.engine is Engine.ANSWERS and facts.has_nftables:
        yield _ok("containers", "get stackd's networks; each waits for them in an entrypoint of stackd's")
    if facts.interfaces and not facts.network_faults:
        yield _ok("networks", f"all interfaces of tasks are as they should be ({facts.interfaces} checked)")
    for fault in facts.network_faults:
        remedy = "" if facts.daemon_version else "start the daemon"
        after = "; the daemon mends it within seconds" if facts.daemon_version else ""
        yield Finding(name="networks", level=Level.WARNING, message=f"{fault}{after}", remedy=remedy)


def of_networks(nodes: Sequence[NetworkNodeView]) -> tuple[Finding, ...]:
    """How the cluster's networks are on all nodes; nothing if there are none, or nobody can ask the nodes."""
    faults = [f"{one.network} on {one.node}: {fault}" for one in nodes for fault in one.faults]
    if nodes and not faults:
        count = len({one.node for one in nodes})
        return (_ok("all nodes", f"networks are as they are to be on {count} node{'s' if count > 1 else ''}"),)
    return tuple(Finding(name="all nodes", level=Level.WARNING, message=fault) for fault in faults)


def _clock(facts: HostFacts) -> Finding:
    match facts.clock_synchronized:
        case True:
            return _ok("clock", "synchronized")
        case None:
            return _ok("clock", "whether it is synchronized can't be told here")
        case False:
            return Finding(
                name="clock",
                level=Level.WARNING,
                message="not synchronized: one that is hours off lets no node join, and shows wrong times",
                remedy=_install(facts, "systemd-timesyncd", "a time service such as chrony"),
            )


def _disk(facts: HostFacts) -> Finding:
    if not facts.writable:
        text = f"{facts.data_dir} can't be written by this user"
        return Finding(name="disk", level=Level.PROBLEM, message=text, remedy="name another place with --data-dir, or be root")
    levels = (_room(facts.disk_bytes, SCARCE_BYTES, TOO_FEW_BYTES), _room(facts.inodes, SCARCE_INODES, TOO_FEW_INODES))
    files = f" and {facts.inodes.free} files" if facts.inodes.whole else ""
    text = f"room for {facts.disk_bytes.free / GIGABYTE:.1f} GB{files} below {facts.data_dir}"
    level = max(levels, key=list(Level).index)
    if level is Level.OK:
        return Finding(name="disk", level=level, message=text)
    remedy = "docker system prune" if facts.uses_docker else "free some, or name another place with --data-dir"
    return Finding(name="disk", level=level, message=f"only {text}", remedy=remedy, matters=True)


def _room(room: Room, scarce: int, too_few: int) -> Level:
    if not room.whole or room.free >= scarce:
        return Level.OK
    return Level.WARNING if room.free >= too_few else Level.PROBLEM


def _files(facts: HostFacts) -> Finding:
    if 0 <= facts.open_files < SCARCE_FILES:
        text = f"at most {facts.open_files} may be open: too few for a manager of many nodes"
        return Finding(name="files", level=Level.WARNING, message=text, remedy="LimitNOFILE=65536 in the unit, or `ulimit -n`")
    return _ok("files", f"{_number(facts.open_files)} may be open")


def _processes(facts: HostFacts) -> Finding:
    if 0 <= facts.processes < SCARCE_PROCESSES:
        text = f"at most {facts.processes} of this user, those of tasks included"
        return Finding(name="processes", level=Level.WARNING, message=text, remedy="TasksMax= in the unit, or `ulimit -u`")
    return _ok("processes", f"{_number(facts.processes)} of this user")


def _number(limit: int) -> str:
    return "any number" if limit < 0 else str(limit)


def _git(facts: HostFacts) -> Finding:
    if not facts.git:
        text = "not installed: a directory can be followed, a repository can't"
        return Finding(name="git", level=Level.WARNING, message=text, remedy=_install(facts, "git", "git"))
    try:
        check_version(facts.git)
    except StackdError as error:
        text = f"{facts.git} is too old to follow a repository"
        return Finding(name="git", level=Level.WARNING, message=text, remedy=error.hint or "")
    return _ok("git", facts.git)


def _haproxy(facts: HostFacts) -> Finding:
    """Only entry nodes need it, and those that lack it say so themselves."""
    if facts.haproxy:
        return _ok("haproxy", "installed: this can be an entry node, which takes requests for host names")
    text = f"not installed; only an entry node needs it: {_install(facts, 'haproxy', 'HAProxy')}"
    return _ok("haproxy", text)


def _install(facts: HostFacts, package: str, name: str) -> str:
    if not facts.is_debian:
        return f"install {name}, as {facts.system} does it"
    return " && ".join(_as_root(facts, command) for command in ("apt-get update", f"apt-get install {package}"))


def _as_root(facts: HostFacts, command: str) -> str:
    return command if facts.root else f"sudo {command}"
