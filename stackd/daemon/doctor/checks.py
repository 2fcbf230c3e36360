"""The checks of `stackd doctor`: pure functions that turn information about a host into findings, each with a suggested fix.

A problem stops tasks or the node from running. A warning means that some tasks will lack a feature. Fixes are commands on
Debian and its derivatives, and descriptions elsewhere.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from stackd.agent.executor.process.plan.apparmor import NO_PARSER
from stackd.api.views import NetworkNodeView
from stackd.base.disks import FILLING_PERCENT
from stackd.base.errors import StackdError
from stackd.daemon.doctor.facts import DiskCapacity, DockerState, HostFacts, PortMode
from stackd.daemon.doctor.finding import Finding, Level
from stackd.daemon.doctor.mirror_checks import check_mirrors
from stackd.daemon.doctor.network_checks import check_firewall, check_ipv6
from stackd.gitops.git.mirror import check_version
from stackd.ingress.haproxy_process import OLDEST_VERSION

GIGABYTE = 1_000_000_000
LOW_DISK_BYTES = 2 * GIGABYTE
"""Free disk space below which `stackd doctor` warns. It fits an image or two and the state of a large cluster."""
CRITICAL_DISK_BYTES = GIGABYTE // 10
"""Free disk space below which `stackd doctor` reports a problem instead of a warning. The Raft log alone may need this much
between snapshots.
"""
LOW_INODES = 20_000
"""Number of free inodes below which `stackd doctor` warns. An image has several thousand files."""
CRITICAL_INODES = 500

LOW_FILE_LIMIT = 4096
"""Open file limit below which `stackd doctor` warns. A manager has a connection per node, and supervising a task takes several
descriptors.
"""
LOW_PROCESS_LIMIT = 1024


def run_checks(facts: HostFacts) -> tuple[Finding, ...]:
    """Run all `stackd doctor` checks on the collected host information, and return their findings in a fixed order."""
    return (
        _daemon(facts),
        _engine(facts),
        _kernel(facts),
        _limits(facts),
        *_apparmor(facts),
        _publishing(facts),
        *_ports(facts),
        *_networks(facts),
        check_firewall(facts),
        *check_ipv6(facts),
        _clock(facts),
        _disk(facts),
        *check_mirrors(facts),
        _files(facts),
        _processes(facts),
        _git(facts),
        _haproxy(facts),
        *_system_haproxy(facts),
        *_monitors(facts),
    )


def startup_findings(findings: Sequence[Finding]) -> tuple[Finding, ...]:
    """Return the `stackd doctor` findings to show at a node's first start: problems, then important warnings."""
    problems = [one for one in findings if one.level is Level.PROBLEM]
    return (*problems, *(one for one in findings if one.level is Level.WARNING and one.matters))


def format_finding(finding: Finding) -> str:
    """Format a `stackd doctor` finding and its suggested fix as one line."""
    return f"{finding.message} (fix: {finding.remedy})" if finding.remedy else finding.message


def _ok(name: str, message: str) -> Finding:
    return Finding(name=name, level=Level.OK, message=message)


def _daemon(facts: HostFacts) -> Finding:
    if not facts.daemon_version:
        return _ok("daemon", f"not running for {facts.data_dir}; start it with `stackd up DIR`")
    if facts.daemon_version != facts.version:
        text = f"the daemon is stackd {facts.daemon_version}, but this command is {facts.version}"
        return Finding(
            name="daemon", level=Level.WARNING, message=text, remedy="restart the daemon; tasks keep running during the restart"
        )
    return _ok("daemon", f"stackd {facts.daemon_version} is running on {facts.data_dir}")


def _engine(facts: HostFacts) -> Finding:
    needed = Level.PROBLEM if facts.executor == "docker" else Level.WARNING
    where = facts.engine_address.removeprefix("unix://")
    match facts.engine:
        case DockerState.UNASKED:
            return _ok("docker", "not checked: tasks are configured to run as processes")
        case DockerState.ANSWERS:
            runs = "tasks run as containers" if facts.uses_docker else "this node was set up to run tasks as processes"
            return _ok("docker", f"Docker {facts.engine_version} is running: {runs}")
        case DockerState.DENIED:
            return Finding(
                name="docker",
                level=needed,
                message=f"Docker is installed, but this user has no permission to use {where}: {_effect_without_docker(facts)}",
                remedy="sudo usermod -aG docker $USER, then log in again",
                matters=True,
            )
        case DockerState.SILENT:
            return Finding(
                name="docker",
                level=needed,
                message=f"Docker is not responding at {where} ({facts.engine_error}): {_effect_without_docker(facts)}",
                remedy=_as_root(facts, "systemctl restart docker"),
                matters=True,
            )
        case DockerState.NONE:
            return Finding(
                name="docker",
                level=needed,
                message=f"Docker Engine not found: {_effect_without_docker(facts)}",
                remedy=_install(facts, "docker.io", "Docker"),
                matters=True,
            )


def _effect_without_docker(facts: HostFacts) -> str:
    """Describe how tasks are affected when Docker is unavailable."""
    if facts.executor == "docker":
        return "this node runs tasks as containers, so it cannot start or stop any"
    if facts.images_error:
        return f"tasks run as host processes and cannot use images: {facts.images_error}"
    return "tasks run as host processes; to run an image, set `x-stackd: {executor: container}`"


def _kernel(facts: HostFacts) -> Finding:
    release = f"Linux {facts.kernel}"
    if facts.uses_docker:
        return _ok("kernel", release)
    if facts.confined:
        return Finding(
            name="kernel",
            level=Level.WARNING,
            message="root cannot create namespaces here, so tasks run as plain processes without volumes or configs "
            f"({release})",
            remedy="start the container with --privileged",
            matters=True,
        )
    if not facts.root:
        return Finding(
            name="kernel",
            level=Level.WARNING,
            message="not running as root, so tasks run as plain processes without volumes, configs, secrets or limits "
            f"({release})",
            remedy="run stackd as root",
            matters=True,
        )
    if facts.isolation:
        return Finding(
            name="kernel",
            level=Level.PROBLEM,
            message=f"cannot create an isolated network for a task: {facts.isolation} ({release})",
            remedy="reboot if the kernel was updated; otherwise use a kernel with bridge and veth support",
        )
    return _ok("kernel", f"{release}; tasks get their own namespaces and network")


def _limits(facts: HostFacts) -> Finding:
    if facts.unlimited is None:
        return _ok("limits", "not checked, because only Docker knows which it can enforce")
    if not facts.cgroup_version and not facts.uses_docker:
        text = "no writable cgroups: tasks with resource limits are rejected"
        if facts.confined or not facts.root:
            return _ok("limits", text)  # the kernel finding already warns about this
        return Finding(name="limits", level=Level.WARNING, message=text, remedy="mount /sys/fs/cgroup read-write")
    enforcer = "Docker" if facts.uses_docker else f"cgroup v{facts.cgroup_version}"
    common = [key for key in facts.unlimited if key in ("memory", "cpus", "pids")]
    rare = [key for key in facts.unlimited if key not in common]
    note = f"; no kernel support for {', '.join(rare)}" if rare else ""
    if not common:
        return _ok("limits", f"{enforcer} limits memory, cpus and pids{note}")
    if not facts.uses_docker:
        effect = "tasks with such limits are rejected"
    elif "cpus" in common:
        effect = "tasks with a cpus limit are rejected, and others run without such limits"
    else:
        effect = "tasks run without such limits"
    return Finding(
        name="limits",
        level=Level.WARNING,
        message=f"{enforcer} cannot limit {' and '.join(common)}: {effect}{note}",
        remedy="add cgroup_enable=memory to the kernel command line, and reboot" if "memory" in common else "",
    )


def _apparmor(facts: HostFacts) -> Iterator[Finding]:
    if facts.apparmor_obstacle and not facts.uses_docker:
        yield Finding(
            name="apparmor",
            level=Level.WARNING,
            message=f"containers run without an AppArmor profile: {facts.apparmor_obstacle}",
            remedy=_install(facts, "apparmor", "AppArmor's tools") if facts.apparmor_obstacle == NO_PARSER else "",
        )


def _publishing(facts: HostFacts) -> Finding:
    if facts.uses_docker:
        return _ok("publishing", "published ports are forwarded to containers")
    match facts.port_mode:
        case PortMode.RULES:
            return _ok("publishing", f"published ports: {facts.port_reason}")
        case PortMode.RELAY:
            return Finding(
                name="publishing",
                level=Level.WARNING,
                message=f"published ports use a userspace relay: {facts.port_reason}",
                remedy="" if facts.has_nftables else _install(facts, "nftables", "nftables"),
            )
        case PortMode.DIRECT:
            return _ok("publishing", f"published ports: {facts.port_reason}")


def _ports(facts: HostFacts) -> Iterator[Finding]:
    if not facts.taken_ports:
        yield _ok("ports", f"the ports that stackd needs are not used by other programs ({facts.ports_checked} checked)")
    for taken in facts.taken_ports:
        port, holder = taken.port, f" by {taken.holder}" if taken.holder else ""
        name = f"port {port.number}/{port.protocol}"
        if port.service:
            text = f"{name}, published by {port.service}, is already in use{holder}"
            yield Finding(
                name="ports", level=Level.PROBLEM, message=text, remedy="stop that program, or publish a different port"
            )
        else:
            text = f"{name} ({port.use}) is already in use{holder}"
            yield Finding(name="ports", level=Level.WARNING, message=text, remedy="stackd cluster init --listen-addr HOST:PORT")


def _networks(facts: HostFacts) -> Iterator[Finding]:
    """Report which networks containers use, and whether the tasks' interfaces are configured correctly."""
    if facts.uses_docker and facts.engine_networks:
        text = f"containers use Docker's networks, without virtual IPs or networks between nodes: {facts.engine_networks}"
        yield Finding(name="networks", level=Level.WARNING, message=text, remedy=facts.engine_networks_fix)
    elif facts.uses_docker and facts.engine is DockerState.ANSWERS and facts.has_nftables:
        yield _ok("containers", "use stackd's networks; a stackd entrypoint holds each container until its network is ready")
    if facts.interfaces and not facts.network_faults:
        yield _ok("networks", f"all task interfaces are configured correctly ({facts.interfaces} checked)")
    for fault in facts.network_faults:
        remedy = "" if facts.daemon_version else "start the daemon"
        after = "; the daemon will repair this within seconds" if facts.daemon_version else ""
        yield Finding(name="networks", level=Level.WARNING, message=f"{fault}{after}", remedy=remedy)


def check_cluster_networks(nodes: Sequence[NetworkNodeView]) -> tuple[Finding, ...]:
    """Turn each node's report on the cluster networks into `stackd doctor` findings: a warning per fault, or one OK line. The
    result is empty if there are no networks.
    """
    faults = [f"{one.network} on {one.node}: {fault}" for one in nodes for fault in one.faults]
    if nodes and not faults:
        count = len({one.node for one in nodes})
        return (_ok("all nodes", f"networks are configured correctly on {count} node{'s' if count > 1 else ''}"),)
    return tuple(Finding(name="all nodes", level=Level.WARNING, message=fault) for fault in faults)


def _clock(facts: HostFacts) -> Finding:
    match facts.clock_synchronized:
        case True:
            return _ok("clock", "synchronized")
        case None:
            return _ok("clock", "cannot determine whether the clock is synchronized")
        case False:
            return Finding(
                name="clock",
                level=Level.WARNING,
                message="not synchronized: a clock that is hours off prevents nodes from joining, and gives wrong timestamps",
                remedy=_install(facts, "systemd-timesyncd", "a time service such as chrony"),
            )


def _disk(facts: HostFacts) -> Finding:
    if not facts.writable:
        text = f"{facts.data_dir} is not writable by this user"
        return Finding(
            name="disk", level=Level.PROBLEM, message=text, remedy="choose another directory with --data-dir, or run as root"
        )
    levels = (
        _capacity_level(facts.disk_bytes, LOW_DISK_BYTES, CRITICAL_DISK_BYTES),
        _capacity_level(facts.inodes, LOW_INODES, CRITICAL_INODES),
    )
    files = f" and {facts.inodes.free} inodes" if facts.inodes.whole else ""
    text = f"{facts.disk_bytes.free / GIGABYTE:.1f} GB{files} free in {facts.data_dir}"
    level = max(levels, key=list(Level).index)
    if level is Level.OK:
        return Finding(name="disk", level=level, message=text)
    remedy = f"free some space or enlarge the disk; from {FILLING_PERCENT}% full, `stackd status` names what takes the most"
    return Finding(name="disk", level=level, message=f"only {text}", remedy=remedy, matters=True)


def _capacity_level(capacity: DiskCapacity, low: int, critical: int) -> Level:
    if not capacity.whole or capacity.free >= low:
        return Level.OK
    return Level.WARNING if capacity.free >= critical else Level.PROBLEM


def _files(facts: HostFacts) -> Finding:
    if 0 <= facts.open_files < LOW_FILE_LIMIT:
        text = f"the open file limit is {facts.open_files}, too low for a manager of many nodes"
        return Finding(
            name="files",
            level=Level.WARNING,
            message=text,
            remedy="set LimitNOFILE=65536 in the systemd unit, or raise `ulimit -n`",
        )
    return _ok("files", f"open file limit: {_format_limit(facts.open_files)}")


def _processes(facts: HostFacts) -> Finding:
    if 0 <= facts.processes < LOW_PROCESS_LIMIT:
        text = f"this user's process limit is only {facts.processes}, including tasks"
        return Finding(
            name="processes", level=Level.WARNING, message=text, remedy="raise TasksMax= in the systemd unit, or `ulimit -u`"
        )
    return _ok("processes", f"process limit for this user: {_format_limit(facts.processes)}")


def _format_limit(limit: int) -> str:
    return "unlimited" if limit < 0 else str(limit)


def _git(facts: HostFacts) -> Finding:
    if not facts.git:
        text = "not installed: directory sources work, but git sources do not"
        return Finding(name="git", level=Level.WARNING, message=text, remedy=_install(facts, "git", "git"))
    try:
        check_version(facts.git)
    except StackdError as error:
        text = f"{facts.git} is too old for git sources"
        return Finding(name="git", level=Level.WARNING, message=text, remedy=error.hint or "")
    return _ok("git", facts.git)


def _haproxy(facts: HostFacts) -> Finding:
    """Check HAProxy's version and features. Its absence is no warning: only entry nodes need it, and they report that."""
    if not facts.haproxy:
        return _ok("haproxy", f"not installed; only entry nodes need it: {_install(facts, 'haproxy', 'HAProxy')}")
    version, oldest = (".".join(map(str, one)) for one in (facts.haproxy_version, OLDEST_VERSION))
    if not version:
        text = f"`{facts.haproxy} -vv` reports no version, so this node can't be an entry node"
    elif facts.haproxy_version < OLDEST_VERSION:
        text = f"version {version} is too old for an entry node"
    elif not facts.haproxy_has_lua:
        text = f"version {version} lacks Lua: routes with rules answer 503, and requests don't wait for a replaced task"
    else:
        return _ok("haproxy", f"version {version} is installed: this node can be an entry node and route requests by host name")
    return Finding(name="haproxy", level=Level.WARNING, message=text, remedy=f"install HAProxy {oldest} or later, with Lua")


def _system_haproxy(facts: HostFacts) -> Iterator[Finding]:
    if facts.has_idle_haproxy:
        text = "the system's haproxy.service is idle: it serves nothing and takes memory; stackd runs its own proxy"
        remedy = _as_root(facts, "systemctl disable --now haproxy")
        yield Finding(name="haproxy", level=Level.WARNING, message=text, remedy=remedy)


def _monitors(facts: HostFacts) -> Iterator[Finding]:
    if facts.old_monitors:
        text = f"these tasks have old monitors, which updates don't reach: {', '.join(one.task for one in facts.old_monitors)}"
        remedy = f"stackd restart {' '.join(sorted({one.service for one in facts.old_monitors}))}"
        yield Finding(name="monitors", level=Level.WARNING, message=text, remedy=remedy)


def _install(facts: HostFacts, package: str, name: str) -> str:
    if not facts.is_debian:
        return f"install {name} with the package manager of {facts.system}"
    return " && ".join(_as_root(facts, command) for command in ("apt-get update", f"apt-get install {package}"))


def _as_root(facts: HostFacts, command: str) -> str:
    return command if facts.root else f"sudo {command}"
