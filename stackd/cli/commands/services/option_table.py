"""Table of the `docker service create` and `update` options, with each option's help, parser and path in Docker's API JSON.

Both the click options and the request bodies are generated from this table.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

import click

from stackd.base.errors import StackdError
from stackd.cli.commands.services import option_parsers as words
from stackd.spec import shorthand

Body = dict[str, Any]
Decorated = TypeVar("Decorated", bound=Callable[..., Any])

_TASK = "TaskTemplate"
_IN = f"{_TASK}.ContainerSpec"
_HEALTH = f"{_IN}.Healthcheck"


@dataclass(frozen=True, slots=True)
class Setting:
    """A single-valued service option. `path` is the dotted path of its field in the service spec."""

    name: str
    path: str
    read: Callable[[str], Any]
    help: str
    metavar: str = "TEXT"
    short: str = ""


@dataclass(frozen=True, slots=True)
class Several(Setting):
    """A repeatable service option. `read` parses a value into list entries, and `key` returns the name that `--NAME-rm` uses
    for an entry. If `unique` is set, a new entry replaces an existing one with the same key.
    """

    called: Callable[[Any], str] = str
    is_alone: bool = True


@dataclass(frozen=True, slots=True)
class Labels(Setting):
    """A repeatable service option that sets entries of a mapping."""


@dataclass(frozen=True, slots=True)
class Switch(Setting):
    """A boolean service option. When it is set, its field gets the value of `read("")`."""


def _port_called(port: Body) -> str:
    return f"{port['TargetPort']}/{port.get('Protocol', 'tcp')}"


def _updates(name: str, path: str, what: str) -> tuple[Setting, ...]:
    actions = ("pause", "continue", "rollback") if name == "update" else ("pause", "continue")
    return (
        Setting(f"{name}-delay", f"{path}.Delay", shorthand.duration, f"Delay between batches of {what}.", "DURATION"),
        Setting(
            f"{name}-parallelism",
            f"{path}.Parallelism",
            words.whole,
            f"Maximum number of tasks to replace at once during {what}; 0 for all.",
            "N",
        ),
        Setting(
            f"{name}-failure-action",
            f"{path}.FailureAction",
            words.word(*actions),
            f"Action to take if tasks fail during {what}.",
            "|".join(actions),
        ),
        Setting(
            f"{name}-monitor", f"{path}.Monitor", shorthand.duration, "Time to monitor each new task for failure.", "DURATION"
        ),
        Setting(
            f"{name}-max-failure-ratio", f"{path}.MaxFailureRatio", words.ratio, "Fraction of tasks that may fail.", "RATIO"
        ),
        Setting(
            f"{name}-order",
            f"{path}.Order",
            words.word("stop-first", "start-first"),
            "Stop the old task first, or start the new task first.",
            "stop-first|start-first",
        ),
    )


SETTINGS: tuple[Setting, ...] = (
    Several(
        "env", f"{_IN}.Env", lambda text: [text], "Environment variable.", "KEY[=VALUE]", "-e", lambda e: e.partition("=")[0]
    ),
    Several("publish", "EndpointSpec.Ports", words.publish, "Publish a port.", "PORT", "-p", _port_called, is_alone=False),
    Several("network", f"{_TASK}.Networks", words.network, "Network attachment.", "NETWORK", called=lambda one: one["Target"]),
    Several("mount", f"{_IN}.Mounts", words.mount, "Volume, bind or tmpfs mount.", "MOUNT", called=lambda one: one["Target"]),
    Several(
        "config",
        f"{_IN}.Configs",
        words.file_of("Config"),
        "Config to expose to the service.",
        "CONFIG",
        called=lambda one: one["ConfigName"],
    ),
    Several(
        "secret",
        f"{_IN}.Secrets",
        words.file_of("Secret"),
        "Secret to expose to the service.",
        "SECRET",
        called=lambda one: one["SecretName"],
    ),
    Labels("label", "Labels", words.assignment, "Service label.", "KEY=VALUE", "-l"),
    Labels("container-label", f"{_IN}.Labels", words.assignment, "Container label.", "KEY=VALUE"),
    Several(
        "constraint", f"{_TASK}.Placement.Constraints", lambda text: [text], "Placement constraint.", "node.labels.disk==ssd"
    ),
    Several(
        "placement-pref",
        f"{_TASK}.Placement.Preferences",
        words.preference,
        "Placement preference.",
        "spread=LABEL",
        called=lambda one: f"spread={one['Spread']['SpreadDescriptor']}",
    ),
    Setting(
        "replicas-max-per-node",
        f"{_TASK}.Placement.MaxReplicas",
        words.whole,
        "Maximum number of tasks per node (0 for no limit).",
        "N",
    ),
    Setting("limit-cpu", f"{_TASK}.Resources.Limits.NanoCPUs", shorthand.nano_cpus, "CPU limit per task.", "CPUS"),
    Setting("limit-memory", f"{_TASK}.Resources.Limits.MemoryBytes", shorthand.byte_size, "Memory limit per task.", "BYTES"),
    Setting("limit-pids", f"{_TASK}.Resources.Limits.Pids", words.whole, "Process limit per task (0 for no limit).", "N"),
    Setting(
        "reserve-cpu", f"{_TASK}.Resources.Reservations.NanoCPUs", shorthand.nano_cpus, "CPUs to reserve per task.", "CPUS"
    ),
    Setting(
        "reserve-memory",
        f"{_TASK}.Resources.Reservations.MemoryBytes",
        shorthand.byte_size,
        "Memory to reserve per task.",
        "BYTES",
    ),
    Several(
        "generic-resource",
        f"{_TASK}.Resources.Reservations.GenericResources",
        words.resource,
        "User-defined resource to reserve per task.",
        "gpu=2",
        called=lambda one: one["DiscreteResourceSpec"]["Kind"],
    ),
    Setting("user", f"{_IN}.User", str, "User and optional group to run as.", "NAME[:GROUP]", "-u"),
    Several("group", f"{_IN}.Groups", lambda text: [text], "Supplementary group.", "GROUP"),
    Setting("workdir", f"{_IN}.Dir", str, "Working directory inside the container.", "PATH", "-w"),
    Setting(
        "entrypoint",
        f"{_IN}.Command",
        lambda text: list(shorthand.command(text)),
        "Override the image's entrypoint.",
        "COMMAND",
    ),
    Setting("hostname", f"{_IN}.Hostname", str, "Container hostname.", "NAME"),
    Several(
        "host",
        f"{_IN}.Hosts",
        words.host,
        "Custom host-to-IP mapping.",
        "NAME:ADDRESS",
        called=lambda e: ":".join(e.split()[::-1]),
    ),
    Several("dns", f"{_IN}.DNSConfig.Nameservers", lambda text: [text], "DNS server.", "ADDRESS"),
    Several("dns-option", f"{_IN}.DNSConfig.Options", lambda text: [text], "DNS resolver option."),
    Several("dns-search", f"{_IN}.DNSConfig.Search", lambda text: [text], "DNS search domain.", "DOMAIN"),
    Several("cap-add", f"{_IN}.CapabilityAdd", words.capability, "Linux capability to add.", "NAME"),
    Several("cap-drop", f"{_IN}.CapabilityDrop", words.capability, "Linux capability to drop.", "NAME"),
    Several(
        "ulimit", f"{_IN}.Ulimits", words.ulimit, "Process resource limit.", "nofile=SOFT:HARD", called=lambda e: e["Name"]
    ),
    Labels("sysctl", f"{_IN}.Sysctls", words.assignment, "Namespaced kernel parameter.", "KEY=VALUE"),
    Setting("oom-score-adj", f"{_IN}.OomScoreAdj", words.score, "OOM killer score adjustment (-1000 to 1000).", "SCORE"),
    Setting("stop-signal", f"{_IN}.StopSignal", shorthand.signal, "Signal that stops the container.", "SIGNAL"),
    Setting(
        "stop-grace-period",
        f"{_IN}.StopGracePeriod",
        shorthand.duration,
        "Time to wait before killing a stopping container.",
        "DURATION",
    ),
    Switch("read-only", f"{_IN}.ReadOnly", lambda _: True, "Mount the container's root file system read-only."),
    Switch("tty", f"{_IN}.TTY", lambda _: True, "Allocate a pseudo-TTY.", short="-t"),
    Switch("init", f"{_IN}.Init", lambda _: True, "Run an init process that forwards signals."),
    Setting("isolation", f"{_IN}.Isolation", str, "Container isolation mode (Windows only).", "MODE"),
    Setting(
        "credential-spec",
        f"{_IN}.Privileges.CredentialSpec",
        words.credentials,
        "Credential spec for a service account (Windows only).",
        "file://PATH",
    ),
    Setting("health-cmd", f"{_HEALTH}.Test", lambda text: ["CMD-SHELL", text], "Health check command.", "COMMAND"),
    Setting("health-interval", f"{_HEALTH}.Interval", shorthand.duration, "Time between health checks.", "DURATION"),
    Setting("health-timeout", f"{_HEALTH}.Timeout", shorthand.duration, "Timeout of a health check.", "DURATION"),
    Setting("health-retries", f"{_HEALTH}.Retries", words.whole, "Consecutive failures before a task is unhealthy.", "N"),
    Setting(
        "health-start-period",
        f"{_HEALTH}.StartPeriod",
        shorthand.duration,
        "Startup period in which failed health checks don't count.",
        "DURATION",
    ),
    Setting(
        "health-start-interval",
        f"{_HEALTH}.StartInterval",
        shorthand.duration,
        "Time between health checks during the start period.",
        "DURATION",
    ),
    Switch("no-healthcheck", _HEALTH, lambda _: {"Test": ["NONE"]}, "Disable the health check, including the image's."),
    Setting(
        "restart-condition",
        f"{_TASK}.RestartPolicy.Condition",
        words.word("none", "on-failure", "any"),
        "Condition for restarting a task.",
        "none|on-failure|any",
    ),
    Setting("restart-delay", f"{_TASK}.RestartPolicy.Delay", shorthand.duration, "Delay before a restart.", "DURATION"),
    Setting(
        "restart-max-attempts",
        f"{_TASK}.RestartPolicy.MaxAttempts",
        words.whole,
        "Maximum number of restarts (0 for no limit).",
        "N",
    ),
    Setting(
        "restart-window",
        f"{_TASK}.RestartPolicy.Window",
        shorthand.duration,
        "Time window in which restarts are counted.",
        "DURATION",
    ),
    *_updates("update", "UpdateConfig", "an update"),
    *_updates("rollback", "RollbackConfig", "a rollback"),
    Setting(
        "endpoint-mode",
        "EndpointSpec.Mode",
        words.word("vip", "dnsrr"),
        "Service discovery mode: one virtual IP, or DNS round robin.",
        "vip|dnsrr",
    ),
    Setting("log-driver", f"{_TASK}.LogDriver.Name", str, "Docker logging driver.", "NAME"),
    Labels("log-opt", f"{_TASK}.LogDriver.Options", words.assignment, "Logging driver option.", "KEY=VALUE"),
)

_SAME_NAME = ("cap-add", "cap-drop", "log-opt")
"""Repeatable options that have no `-add` and `-rm` variants in `docker service update`."""

_CREATED = {"host": "add-host"}
"""Options that `service create` renames. `--host` selects the daemon, so Docker's `--host` is `--add-host`, as in `docker
run`.
"""


class _Text(click.ParamType):  # type: ignore[type-arg]  # generic only since click 8.4
    """A click parameter type that validates a value with a parser, but keeps it as a string."""

    name = "text"

    def __init__(self, read: Callable[[str], Any]) -> None:
        self._read = read

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            self._read(str(value))
        except StackdError as error:
            self.fail(f"{error.message}{f': {error.hint}' if error.hint else ''}", param, ctx)
        return str(value)


class DockerStyle(click.Command):
    """A command that also accepts Docker's syntax for boolean flags: `--tty=true`, `--detach=false`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        flags = {
            name: param for param in self.params if isinstance(param, click.Option) and param.is_flag for name in param.opts
        }
        return super().parse_args(ctx, [word for arg in args for word in _plain(arg, flags)])


def _plain(arg: str, flags: Mapping[str, click.Option]) -> Iterator[str]:
    name, equals, value = arg.partition("=")
    if not equals or name not in flags or value.lower() not in ("true", "false"):
        yield arg
    elif value.lower() == "true":
        yield name
    elif flags[name].secondary_opts:
        yield flags[name].secondary_opts[0]


def create_options(command: Decorated) -> Decorated:
    """Add every option in SETTINGS to a command. The command receives them as keyword arguments for `apply_options`."""
    for one in reversed(SETTINGS):
        command = _option(one, _CREATED.get(one.name, one.name), several=isinstance(one, Several | Labels))(command)
    return command


def update_options(*but: str) -> Callable[[Decorated], Decorated]:
    """Return a decorator that adds the `service update` options, except those named. Repeatable options get `-add` and `-rm`
    variants.
    """

    def decorate(command: Decorated) -> Decorated:
        for one in reversed(SETTINGS):
            if not isinstance(one, Several | Labels) or one.name in _SAME_NAME:
                names = [one.name]
            else:
                names = [f"{one.name}-add", f"{one.name}-rm"]
            for name in reversed([name for name in names if name not in but]):
                command = _option(one, name, several=isinstance(one, Several | Labels))(command)
        return command

    return decorate


def _option(one: Setting, name: str, *, several: bool) -> Callable[[Decorated], Decorated]:
    if isinstance(one, Switch):
        return click.option(
            f"--{name}/--no-{name}".replace("--no-no-", "--"), *filter(None, (one.short,)), default=None, help=one.help
        )
    removes = name.endswith("-rm")
    text = f"Remove {one.name} entries by name." if removes else one.help
    names = (f"--{name}", *((one.short,) if one.short and name == one.name else ()))
    return click.option(
        *names,
        type=_Text(str if removes else one.read),
        multiple=several,
        metavar="NAME" if removes else one.metavar,
        help=f"{text[:-1]} (repeatable)." if several else text,
    )


def applied(spec: Body, said: Mapping[str, Any]) -> Body:
    """Return a copy of the Docker service `spec` with the given option values applied. Raises StackdError."""
    changed = copy.deepcopy(spec)
    for one in SETTINGS:
        for name in (one.name, f"{one.name}-add", f"add-{one.name}"):
            given = said.get(name.replace("-", "_"))
            if given not in (None, ()):
                _put(changed, one, given)
        for name in said.get(f"{one.name}-rm".replace("-", "_")) or ():
            _remove(changed, one, name)
    return changed


def is_said(said: Mapping[str, Any]) -> bool:
    return any(value not in (None, ()) for value in said.values())


def _place(spec: Body, path: str) -> tuple[Body, str]:
    """Return the parent object and the last key of a dotted path in `spec`, creating missing parents."""
    *above, last = path.split(".")
    for name in above:
        if not isinstance(spec.get(name), dict):
            spec[name] = {}
        spec = spec[name]
    return spec, last


def _put(spec: Body, one: Setting, given: Any) -> None:
    place, name = _place(spec, one.path)
    if isinstance(one, Labels):
        place[name] = {**(place.get(name) or {}), **dict(map(one.read, given))}
    elif isinstance(one, Several):
        present = list(place.get(name) or ())
        for entry in (entry for text in given for entry in one.read(text)):
            present = [old for old in present if old != entry and not (one.is_alone and one.called(old) == one.called(entry))]
            present.append(entry)
        place[name] = present
    elif isinstance(one, Switch):
        place[name] = one.read("") if given else None
    else:
        place[name] = one.read(given)


def _remove(spec: Body, one: Setting, called: str) -> None:
    place, name = _place(spec, one.path)
    if isinstance(one, Several):
        wanted = (called, f"{called}/tcp") if one.name == "publish" else (called,)
        place[name] = [entry for entry in place.get(name) or () if one.called(entry) not in wanted]
    else:
        place[name] = {key: value for key, value in (place.get(name) or {}).items() if key != called}
