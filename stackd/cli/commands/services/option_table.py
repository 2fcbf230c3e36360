"""Table of the `docker service create` and `update` options, with each option's help, parser and path in Docker's API JSON.

Both the click options and the request bodies are generated from this table.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import click

from stackd.base.errors import StackdError
from stackd.cli.commands.services import option_parsers
from stackd.spec.syntax import shorthand

Body = dict[str, Any]

_TASK = "TaskTemplate"
_CONTAINER = f"{_TASK}.ContainerSpec"
_HEALTH = f"{_CONTAINER}.Healthcheck"


@dataclass(frozen=True, slots=True)
class ServiceOption:
    """The definition of a command-line option of `service create` and `service update` that takes one value. `read` parses the
    value, and `path` is the dotted path of the field that it sets in Docker's service spec JSON.
    """

    name: str
    path: str
    read: Callable[[str], Any]
    help: str
    metavar: str = "TEXT"
    short: str = ""


@dataclass(frozen=True, slots=True)
class ListOption(ServiceOption):
    """A repeatable command-line option, such as `--mount`, that adds items to a list in Docker's service spec. `read` parses
    one value into list items, and `key` returns the name by which `--NAME-rm` removes an item. If `unique` is set, a new item
    replaces an existing one with the same key.
    """

    key: Callable[[Any], str] = str
    unique: bool = True


@dataclass(frozen=True, slots=True)
class MappingOption(ServiceOption):
    """A repeatable service option, such as `--label`, that sets key-value pairs in the service spec."""


@dataclass(frozen=True, slots=True)
class FlagOption(ServiceOption):
    """A command-line flag, such as `--read-only`, that sets a field of Docker's service spec to a constant: the result of
    `read("")`.
    """


def _port_key(port: Body) -> str:
    return f"{port['TargetPort']}/{port.get('Protocol', 'tcp')}"


def _rollout_options(name: str, path: str, what: str) -> tuple[ServiceOption, ...]:
    actions = ("pause", "continue", "rollback") if name == "update" else ("pause", "continue")
    return (
        ServiceOption(f"{name}-delay", f"{path}.Delay", shorthand.duration, f"Delay between batches of {what}.", "DURATION"),
        ServiceOption(
            f"{name}-parallelism",
            f"{path}.Parallelism",
            option_parsers.parse_count,
            f"Maximum number of tasks to replace at once during {what}; 0 for all.",
            "N",
        ),
        ServiceOption(
            f"{name}-failure-action",
            f"{path}.FailureAction",
            option_parsers.choice_parser(*actions),
            f"Action to take if tasks fail during {what}.",
            "|".join(actions),
        ),
        ServiceOption(
            f"{name}-monitor", f"{path}.Monitor", shorthand.duration, "Time to monitor each new task for failure.", "DURATION"
        ),
        ServiceOption(
            f"{name}-max-failure-ratio",
            f"{path}.MaxFailureRatio",
            option_parsers.parse_ratio,
            "Fraction of tasks that may fail.",
            "RATIO",
        ),
        ServiceOption(
            f"{name}-order",
            f"{path}.Order",
            option_parsers.choice_parser("stop-first", "start-first"),
            "Stop the old task first, or start the new task first.",
            "stop-first|start-first",
        ),
    )


SETTINGS: tuple[ServiceOption, ...] = (
    ListOption(
        "env",
        f"{_CONTAINER}.Env",
        lambda text: [text],
        "Environment variable.",
        "KEY[=VALUE]",
        "-e",
        lambda e: e.partition("=")[0],
    ),
    ListOption(
        "publish", "EndpointSpec.Ports", option_parsers.parse_publish, "Publish a port.", "PORT", "-p", _port_key, unique=False
    ),
    ListOption(
        "network",
        f"{_TASK}.Networks",
        option_parsers.parse_network,
        "Network attachment.",
        "NETWORK",
        key=lambda one: one["Target"],
    ),
    ListOption(
        "mount",
        f"{_CONTAINER}.Mounts",
        option_parsers.parse_mount,
        "Volume, bind or tmpfs mount.",
        "MOUNT",
        key=lambda one: one["Target"],
    ),
    ListOption(
        "config",
        f"{_CONTAINER}.Configs",
        option_parsers.file_reference_parser("Config"),
        "Config to expose to the service.",
        "CONFIG",
        key=lambda one: one["ConfigName"],
    ),
    ListOption(
        "secret",
        f"{_CONTAINER}.Secrets",
        option_parsers.file_reference_parser("Secret"),
        "Secret to expose to the service.",
        "SECRET",
        key=lambda one: one["SecretName"],
    ),
    MappingOption("label", "Labels", option_parsers.parse_assignment, "Service label.", "KEY=VALUE", "-l"),
    MappingOption("container-label", f"{_CONTAINER}.Labels", option_parsers.parse_assignment, "Container label.", "KEY=VALUE"),
    ListOption(
        "constraint", f"{_TASK}.Placement.Constraints", lambda text: [text], "Placement constraint.", "node.labels.disk==ssd"
    ),
    ListOption(
        "placement-pref",
        f"{_TASK}.Placement.Preferences",
        option_parsers.parse_placement_preference,
        "Placement preference.",
        "spread=LABEL",
        key=lambda one: f"spread={one['Spread']['SpreadDescriptor']}",
    ),
    ServiceOption(
        "replicas-max-per-node",
        f"{_TASK}.Placement.MaxReplicas",
        option_parsers.parse_count,
        "Maximum number of tasks per node (0 for no limit).",
        "N",
    ),
    ServiceOption("limit-cpu", f"{_TASK}.Resources.Limits.NanoCPUs", shorthand.nano_cpus, "CPU limit per task.", "CPUS"),
    ServiceOption(
        "limit-memory", f"{_TASK}.Resources.Limits.MemoryBytes", shorthand.byte_size, "Memory limit per task.", "BYTES"
    ),
    ServiceOption(
        "limit-pids",
        f"{_TASK}.Resources.Limits.Pids",
        option_parsers.parse_count,
        "Process limit per task (0 for no limit).",
        "N",
    ),
    ServiceOption(
        "reserve-cpu", f"{_TASK}.Resources.Reservations.NanoCPUs", shorthand.nano_cpus, "CPUs to reserve per task.", "CPUS"
    ),
    ServiceOption(
        "reserve-memory",
        f"{_TASK}.Resources.Reservations.MemoryBytes",
        shorthand.byte_size,
        "Memory to reserve per task.",
        "BYTES",
    ),
    ListOption(
        "generic-resource",
        f"{_TASK}.Resources.Reservations.GenericResources",
        option_parsers.parse_generic_resource,
        "User-defined resource to reserve per task.",
        "gpu=2",
        key=lambda one: one["DiscreteResourceSpec"]["Kind"],
    ),
    ServiceOption("user", f"{_CONTAINER}.User", str, "User and optional group to run as.", "NAME[:GROUP]", "-u"),
    ListOption("group", f"{_CONTAINER}.Groups", lambda text: [text], "Supplementary group.", "GROUP"),
    ServiceOption("workdir", f"{_CONTAINER}.Dir", str, "Working directory inside the container.", "PATH", "-w"),
    ServiceOption(
        "entrypoint",
        f"{_CONTAINER}.Command",
        lambda text: list(shorthand.command(text)),
        "Override the image's entrypoint.",
        "COMMAND",
    ),
    ServiceOption("hostname", f"{_CONTAINER}.Hostname", str, "Container hostname.", "NAME"),
    ListOption(
        "host",
        f"{_CONTAINER}.Hosts",
        option_parsers.parse_host_entry,
        "Custom host-to-IP mapping.",
        "NAME:ADDRESS",
        key=lambda e: ":".join(e.split()[::-1]),
    ),
    ListOption("dns", f"{_CONTAINER}.DNSConfig.Nameservers", lambda text: [text], "DNS server.", "ADDRESS"),
    ListOption("dns-option", f"{_CONTAINER}.DNSConfig.Options", lambda text: [text], "DNS resolver option."),
    ListOption("dns-search", f"{_CONTAINER}.DNSConfig.Search", lambda text: [text], "DNS search domain.", "DOMAIN"),
    ListOption("cap-add", f"{_CONTAINER}.CapabilityAdd", option_parsers.parse_capability, "Linux capability to add.", "NAME"),
    ListOption(
        "cap-drop", f"{_CONTAINER}.CapabilityDrop", option_parsers.parse_capability, "Linux capability to drop.", "NAME"
    ),
    ListOption(
        "ulimit",
        f"{_CONTAINER}.Ulimits",
        option_parsers.parse_ulimit,
        "Process resource limit.",
        "nofile=SOFT:HARD",
        key=lambda e: e["Name"],
    ),
    MappingOption(
        "sysctl", f"{_CONTAINER}.Sysctls", option_parsers.parse_assignment, "Namespaced kernel parameter.", "KEY=VALUE"
    ),
    ServiceOption(
        "oom-score-adj",
        f"{_CONTAINER}.OomScoreAdj",
        option_parsers.parse_oom_score,
        "OOM killer score adjustment (-1000 to 1000).",
        "SCORE",
    ),
    ServiceOption("stop-signal", f"{_CONTAINER}.StopSignal", shorthand.signal, "Signal that stops the container.", "SIGNAL"),
    ServiceOption(
        "stop-grace-period",
        f"{_CONTAINER}.StopGracePeriod",
        shorthand.duration,
        "Time to wait before killing a stopping container.",
        "DURATION",
    ),
    FlagOption("read-only", f"{_CONTAINER}.ReadOnly", lambda _: True, "Mount the container's root file system read-only."),
    FlagOption("tty", f"{_CONTAINER}.TTY", lambda _: True, "Allocate a pseudo-TTY.", short="-t"),
    FlagOption("init", f"{_CONTAINER}.Init", lambda _: True, "Run an init process that forwards signals."),
    ServiceOption("isolation", f"{_CONTAINER}.Isolation", str, "Container isolation mode (Windows only).", "MODE"),
    ServiceOption(
        "credential-spec",
        f"{_CONTAINER}.Privileges.CredentialSpec",
        option_parsers.parse_credential_spec,
        "Credential spec for a service account (Windows only).",
        "file://PATH",
    ),
    ServiceOption("health-cmd", f"{_HEALTH}.Test", lambda text: ["CMD-SHELL", text], "Health check command.", "COMMAND"),
    ServiceOption("health-interval", f"{_HEALTH}.Interval", shorthand.duration, "Time between health checks.", "DURATION"),
    ServiceOption("health-timeout", f"{_HEALTH}.Timeout", shorthand.duration, "Timeout of a health check.", "DURATION"),
    ServiceOption(
        "health-retries",
        f"{_HEALTH}.Retries",
        option_parsers.parse_count,
        "Consecutive failures before a task is unhealthy.",
        "N",
    ),
    ServiceOption(
        "health-start-period",
        f"{_HEALTH}.StartPeriod",
        shorthand.duration,
        "Startup period in which failed health checks don't count.",
        "DURATION",
    ),
    ServiceOption(
        "health-start-interval",
        f"{_HEALTH}.StartInterval",
        shorthand.duration,
        "Time between health checks during the start period.",
        "DURATION",
    ),
    FlagOption("no-healthcheck", _HEALTH, lambda _: {"Test": ["NONE"]}, "Disable the health check, including the image's."),
    ServiceOption(
        "restart-condition",
        f"{_TASK}.RestartPolicy.Condition",
        option_parsers.choice_parser("none", "on-failure", "any"),
        "Condition for restarting a task.",
        "none|on-failure|any",
    ),
    ServiceOption("restart-delay", f"{_TASK}.RestartPolicy.Delay", shorthand.duration, "Delay before a restart.", "DURATION"),
    ServiceOption(
        "restart-max-attempts",
        f"{_TASK}.RestartPolicy.MaxAttempts",
        option_parsers.parse_count,
        "Maximum number of restarts (0 for no limit).",
        "N",
    ),
    ServiceOption(
        "restart-window",
        f"{_TASK}.RestartPolicy.Window",
        shorthand.duration,
        "Time window in which restarts are counted.",
        "DURATION",
    ),
    *_rollout_options("update", "UpdateConfig", "an update"),
    *_rollout_options("rollback", "RollbackConfig", "a rollback"),
    ServiceOption(
        "endpoint-mode",
        "EndpointSpec.Mode",
        option_parsers.choice_parser("vip", "dnsrr"),
        "Service discovery mode: one virtual IP, or DNS round robin.",
        "vip|dnsrr",
    ),
    ServiceOption("log-driver", f"{_TASK}.LogDriver.Name", str, "Docker logging driver.", "NAME"),
    MappingOption(
        "log-opt", f"{_TASK}.LogDriver.Options", option_parsers.parse_assignment, "Logging driver option.", "KEY=VALUE"
    ),
)

_ADD_ONLY = ("cap-add", "cap-drop", "log-opt")
"""Repeatable options that have no `-add` and `-rm` variants in `docker service update`."""

_RENAMED_IN_CREATE = {"host": "add-host"}
"""Maps options of `docker service create` to the different names that they have in `stackd service create`. In stackd, `--host`
selects the daemon, so Docker's `--host` is `--add-host`, as in `docker run`.
"""


class _ValidatedText(click.ParamType[str]):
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


class DockerStyleCommand(click.Command):
    """A command that also accepts Docker's syntax for boolean flags: `--tty=true`, `--detach=false`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        flags = {
            name: param for param in self.params if isinstance(param, click.Option) and param.is_flag for name in param.opts
        }
        return super().parse_args(ctx, [word for arg in args for word in _normalize_flag(arg, flags)])


def _normalize_flag(arg: str, flags: Mapping[str, click.Option]) -> Iterator[str]:
    name, equals, value = arg.partition("=")
    if not equals or name not in flags or value.lower() not in ("true", "false"):
        yield arg
    elif value.lower() == "true":
        yield name
    elif flags[name].secondary_opts:
        yield flags[name].secondary_opts[0]


def create_options[Decorated: Callable[..., Any]](command: Decorated) -> Decorated:
    """Add the `docker service create` options that configure a service, such as `--env` and `--mount`, to a click command. The
    command receives their values as keyword arguments.
    """
    for one in reversed(SETTINGS):
        command = _option(
            one, _RENAMED_IN_CREATE.get(one.name, one.name), repeatable=isinstance(one, ListOption | MappingOption)
        )(command)
    return command


def update_options[Decorated: Callable[..., Any]](*excluded: str) -> Callable[[Decorated], Decorated]:
    """Return a decorator that adds the `service update` options, except those named. Repeatable options get `-add` and `-rm`
    variants.
    """

    def decorate(command: Decorated) -> Decorated:
        for one in reversed(SETTINGS):
            if not isinstance(one, ListOption | MappingOption) or one.name in _ADD_ONLY:
                names = [one.name]
            else:
                names = [f"{one.name}-add", f"{one.name}-rm"]
            for name in reversed([name for name in names if name not in excluded]):
                command = _option(one, name, repeatable=isinstance(one, ListOption | MappingOption))(command)
        return command

    return decorate


def _option[Decorated: Callable[..., Any]](
    one: ServiceOption, name: str, *, repeatable: bool
) -> Callable[[Decorated], Decorated]:
    if isinstance(one, FlagOption):
        return click.option(
            f"--{name}/--no-{name}".replace("--no-no-", "--"), *filter(None, (one.short,)), default=None, help=one.help
        )
    removes = name.endswith("-rm")
    text = f"Remove {one.name} entries by name." if removes else one.help
    names = (f"--{name}", *((one.short,) if one.short and name == one.name else ()))
    return click.option(
        *names,
        type=_ValidatedText(str if removes else one.read),
        multiple=repeatable,
        metavar="NAME" if removes else one.metavar,
        help=f"{text[:-1]} (repeatable)." if repeatable else text,
    )


def apply_options(spec: Body, values: Mapping[str, Any]) -> Body:
    """Return a copy of the Docker service `spec` with the given option values applied. Raises StackdError."""
    changed = copy.deepcopy(spec)
    for one in SETTINGS:
        for name in (one.name, f"{one.name}-add", f"add-{one.name}"):
            given = values.get(name.replace("-", "_"))
            if given not in (None, ()):
                _put(changed, one, given)
        for name in values.get(f"{one.name}-rm".replace("-", "_")) or ():
            _remove(changed, one, name)
    return changed


def has_options(values: Mapping[str, Any]) -> bool:
    return any(value not in (None, ()) for value in values.values())


def _resolve_parent(spec: Body, path: str) -> tuple[Body, str]:
    """Return the parent object and the last key of a dotted path in `spec`, creating missing parents."""
    *above, last = path.split(".")
    for name in above:
        if not isinstance(spec.get(name), dict):
            spec[name] = {}
        spec = spec[name]
    return spec, last


def _put(spec: Body, one: ServiceOption, given: Any) -> None:
    parent, name = _resolve_parent(spec, one.path)
    if isinstance(one, MappingOption):
        parent[name] = {**(parent.get(name) or {}), **dict(map(one.read, given))}
    elif isinstance(one, ListOption):
        entries = list(parent.get(name) or ())
        for entry in (entry for text in given for entry in one.read(text)):
            entries = [old for old in entries if old != entry and not (one.unique and one.key(old) == one.key(entry))]
            entries.append(entry)
        parent[name] = entries
    elif isinstance(one, FlagOption):
        parent[name] = one.read("") if given else None
    else:
        parent[name] = one.read(given)


def _remove(spec: Body, one: ServiceOption, called: str) -> None:
    parent, name = _resolve_parent(spec, one.path)
    if isinstance(one, ListOption):
        wanted = (called, f"{called}/tcp") if one.name == "publish" else (called,)
        parent[name] = [entry for entry in parent.get(name) or () if one.key(entry) not in wanted]
    else:
        parent[name] = {key: value for key, value in (parent.get(name) or {}).items() if key != called}
