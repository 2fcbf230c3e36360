"""The options of `docker service create` and `update`, as one table: what each says of a service, where that stands in the
JSON of Docker's API, and how it is read. The commands are made of it, and so is what they send.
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
    """An option with one value. `path` leads to it in a service's spec."""

    name: str
    path: str
    read: Callable[[str], Any]
    help: str
    metavar: str = "TEXT"
    short: str = ""


@dataclass(frozen=True, slots=True)
class Several(Setting):
    """One that can be given again. `read` gives entries; `called` is what `--NAME-rm` calls one. Another of the same name takes
    its place, unless both can be there."""

    called: Callable[[Any], str] = str
    is_alone: bool = True


@dataclass(frozen=True, slots=True)
class Labels(Setting):
    """One for entries of a mapping."""


@dataclass(frozen=True, slots=True)
class Switch(Setting):
    """A flag. What it says is that of `read("")`."""


def _port_called(port: Body) -> str:
    return f"{port['TargetPort']}/{port.get('Protocol', 'tcp')}"


def _updates(name: str, path: str, what: str) -> tuple[Setting, ...]:
    actions = ("pause", "continue", "rollback") if name == "update" else ("pause", "continue")
    return (
        Setting(f"{name}-delay", f"{path}.Delay", shorthand.duration, f"Time between two steps of {what}.", "DURATION"),
        Setting(f"{name}-parallelism", f"{path}.Parallelism", words.whole, f"Tasks replaced at once by {what}; 0: all.", "N"),
        Setting(
            f"{name}-failure-action",
            f"{path}.FailureAction",
            words.word(*actions),
            f"What {what} does if tasks fail.",
            "|".join(actions),
        ),
        Setting(f"{name}-monitor", f"{path}.Monitor", shorthand.duration, "How long a new task is watched.", "DURATION"),
        Setting(f"{name}-max-failure-ratio", f"{path}.MaxFailureRatio", words.ratio, "Share that may fail.", "RATIO"),
        Setting(
            f"{name}-order",
            f"{path}.Order",
            words.word("stop-first", "start-first"),
            "Whether the old task stops before the new one starts.",
            "stop-first|start-first",
        ),
    )


SETTINGS: tuple[Setting, ...] = (
    Several(
        "env", f"{_IN}.Env", lambda text: [text], "Environment variable.", "KEY[=VALUE]", "-e", lambda e: e.partition("=")[0]
    ),
    Several("publish", "EndpointSpec.Ports", words.publish, "Publish a port.", "PORT", "-p", _port_called, is_alone=False),
    Several("network", f"{_TASK}.Networks", words.network, "Join a network.", "NETWORK", called=lambda one: one["Target"]),
    Several("mount", f"{_IN}.Mounts", words.mount, "Mount a volume or folder.", "MOUNT", called=lambda one: one["Target"]),
    Several(
        "config", f"{_IN}.Configs", words.file_of("Config"), "Have a config.", "CONFIG", called=lambda one: one["ConfigName"]
    ),
    Several(
        "secret", f"{_IN}.Secrets", words.file_of("Secret"), "Have a secret.", "SECRET", called=lambda one: one["SecretName"]
    ),
    Labels("label", "Labels", words.assignment, "Label of the service.", "KEY=VALUE", "-l"),
    Labels("container-label", f"{_IN}.Labels", words.assignment, "Label of its containers.", "KEY=VALUE"),
    Several("constraint", f"{_TASK}.Placement.Constraints", lambda text: [text], "Where it may run.", "node.labels.disk==ssd"),
    Several(
        "placement-pref",
        f"{_TASK}.Placement.Preferences",
        words.preference,
        "What its tasks are spread over.",
        "spread=LABEL",
        called=lambda one: f"spread={one['Spread']['SpreadDescriptor']}",
    ),
    Setting("replicas-max-per-node", f"{_TASK}.Placement.MaxReplicas", words.whole, "Tasks on one node; 0: any number.", "N"),
    Setting("limit-cpu", f"{_TASK}.Resources.Limits.NanoCPUs", shorthand.nano_cpus, "CPUs that a task may use.", "CPUS"),
    Setting("limit-memory", f"{_TASK}.Resources.Limits.MemoryBytes", shorthand.byte_size, "Memory it may use.", "BYTES"),
    Setting("limit-pids", f"{_TASK}.Resources.Limits.Pids", words.whole, "Processes it may have; 0: any number.", "N"),
    Setting("reserve-cpu", f"{_TASK}.Resources.Reservations.NanoCPUs", shorthand.nano_cpus, "CPUs its node must have.", "CPUS"),
    Setting(
        "reserve-memory", f"{_TASK}.Resources.Reservations.MemoryBytes", shorthand.byte_size, "The same for memory.", "BYTES"
    ),
    Several(
        "generic-resource",
        f"{_TASK}.Resources.Reservations.GenericResources",
        words.resource,
        "The same for what operators have named.",
        "gpu=2",
        called=lambda one: one["DiscreteResourceSpec"]["Kind"],
    ),
    Setting("user", f"{_IN}.User", str, "User, and group.", "NAME[:GROUP]", "-u"),
    Several("group", f"{_IN}.Groups", lambda text: [text], "Further group of the user.", "GROUP"),
    Setting("workdir", f"{_IN}.Dir", str, "Folder in which it starts.", "PATH", "-w"),
    Setting("entrypoint", f"{_IN}.Command", lambda text: list(shorthand.command(text)), "In place of the image's.", "COMMAND"),
    Setting("hostname", f"{_IN}.Hostname", str, "Hostname of its containers.", "NAME"),
    Several(
        "host", f"{_IN}.Hosts", words.host, "Address of a host.", "NAME:ADDRESS", called=lambda e: ":".join(e.split()[::-1])
    ),
    Several("dns", f"{_IN}.DNSConfig.Nameservers", lambda text: [text], "DNS server.", "ADDRESS"),
    Several("dns-option", f"{_IN}.DNSConfig.Options", lambda text: [text], "Option of the resolver."),
    Several("dns-search", f"{_IN}.DNSConfig.Search", lambda text: [text], "Domain to look in.", "DOMAIN"),
    Several("cap-add", f"{_IN}.CapabilityAdd", words.capability, "Capability to have.", "NAME"),
    Several("cap-drop", f"{_IN}.CapabilityDrop", words.capability, "Capability to go without.", "NAME"),
    Several(
        "ulimit", f"{_IN}.Ulimits", words.ulimit, "Limit of its processes.", "nofile=SOFT:HARD", called=lambda e: e["Name"]
    ),
    Labels("sysctl", f"{_IN}.Sysctls", words.assignment, "Setting of its kernel namespaces.", "KEY=VALUE"),
    Setting("oom-score-adj", f"{_IN}.OomScoreAdj", words.score, "How soon it is killed when memory runs out.", "SCORE"),
    Setting("stop-signal", f"{_IN}.StopSignal", shorthand.signal, "Signal with which it is told to stop.", "SIGNAL"),
    Setting("stop-grace-period", f"{_IN}.StopGracePeriod", shorthand.duration, "Time it has to stop.", "DURATION"),
    Switch("read-only", f"{_IN}.ReadOnly", lambda _: True, "Let it write to volumes only."),
    Switch("tty", f"{_IN}.TTY", lambda _: True, "Give it a terminal.", short="-t"),
    Switch("init", f"{_IN}.Init", lambda _: True, "Run an init before it, which passes signals on."),
    Setting("isolation", f"{_IN}.Isolation", str, "How Windows isolates it.", "MODE"),
    Setting("credential-spec", f"{_IN}.Privileges.CredentialSpec", words.credentials, "Its account on Windows.", "file://PATH"),
    Setting(
        "health-cmd", f"{_HEALTH}.Test", lambda text: ["CMD-SHELL", text], "Command that says whether it is well.", "COMMAND"
    ),
    Setting("health-interval", f"{_HEALTH}.Interval", shorthand.duration, "Time between two checks.", "DURATION"),
    Setting("health-timeout", f"{_HEALTH}.Timeout", shorthand.duration, "Time that a check may take.", "DURATION"),
    Setting("health-retries", f"{_HEALTH}.Retries", words.whole, "Checks that may fail in a row.", "N"),
    Setting(
        "health-start-period", f"{_HEALTH}.StartPeriod", shorthand.duration, "Time in which failures don't count.", "DURATION"
    ),
    Setting("health-start-interval", f"{_HEALTH}.StartInterval", shorthand.duration, "Time between checks then.", "DURATION"),
    Switch("no-healthcheck", _HEALTH, lambda _: {"Test": ["NONE"]}, "Don't check it, whatever its image says."),
    Setting(
        "restart-condition",
        f"{_TASK}.RestartPolicy.Condition",
        words.word("none", "on-failure", "any"),
        "When it is started again.",
        "none|on-failure|any",
    ),
    Setting("restart-delay", f"{_TASK}.RestartPolicy.Delay", shorthand.duration, "Time before that.", "DURATION"),
    Setting("restart-max-attempts", f"{_TASK}.RestartPolicy.MaxAttempts", words.whole, "How often; 0: for ever.", "N"),
    Setting(
        "restart-window", f"{_TASK}.RestartPolicy.Window", shorthand.duration, "Within which time that counts.", "DURATION"
    ),
    *_updates("update", "UpdateConfig", "an update"),
    *_updates("rollback", "RollbackConfig", "a rollback"),
    Setting(
        "endpoint-mode", "EndpointSpec.Mode", words.word("vip", "dnsrr"), "One address for all tasks, or theirs.", "vip|dnsrr"
    ),
    Setting("log-driver", f"{_TASK}.LogDriver.Name", str, "Where the engine sends its output.", "NAME"),
    Labels("log-opt", f"{_TASK}.LogDriver.Options", words.assignment, "Option of that.", "KEY=VALUE"),
)

_SAME_NAME = ("cap-add", "cap-drop", "log-opt")
"""What Docker only ever adds to."""

_CREATED = {"host": "add-host"}
"""Options of `create` that can't be called as Docker's: `--host` names the daemon. `docker run` calls it so."""


class _Text(click.ParamType):  # type: ignore[type-arg]  # generic only since click 8.4
    """The text itself, once it is known to mean something."""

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
    """Takes flags also as Docker does: `--tty=true`, `--detach=false`."""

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
    """All of them. The command gets them as keywords, for `applied`."""
    for one in reversed(SETTINGS):
        command = _option(one, _CREATED.get(one.name, one.name), several=isinstance(one, Several | Labels))(command)
    return command


def update_options(*but: str) -> Callable[[Decorated], Decorated]:
    """The same for `update`, where what there can be several of is added and removed; without those that the command has."""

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
    text = f"Remove: {one.help[0].lower()}{one.help[1:]}" if removes else one.help
    names = (f"--{name}", *((one.short,) if one.short and name == one.name else ()))
    return click.option(
        *names,
        type=_Text(str if removes else one.read),
        multiple=several,
        metavar="NAME" if removes else one.metavar,
        help=f"{text[:-1]} (repeatable)." if several else text,
    )


def applied(spec: Body, said: Mapping[str, Any]) -> Body:
    """`spec`, a service's as Docker's JSON, with what was `said`: texts by the names of options. Raises StackdError."""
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
    """Where the last name of the path belongs."""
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
