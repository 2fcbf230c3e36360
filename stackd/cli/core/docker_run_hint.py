"""Converts `docker run` or `docker service create` arguments to an equivalent stack file, shown as a hint. No I/O.

Only the options common in tutorials are supported. For any other option, the hint points to `stackd new` instead of showing an
incomplete file.
"""

from __future__ import annotations

import textwrap
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from stackd.spec.yaml.writer import yaml_text

_FALLBACK_HINT = "run `stackd new NAME` to create a starter stack file, then `stackd apply -f NAME` to deploy it"

_FLAGS = frozenset(("-d", "--detach", "--rm", "-i", "-t", "-it", "-ti", "--interactive", "--tty", "-q", "--quiet"))


def _short_port_syntax(value: str) -> str:
    """Convert a port such as `published=8080,target=80` to the short syntax. Short syntax is returned unchanged."""
    parts = dict(part.partition("=")[::2] for part in value.split(",")) if "target=" in value else {}
    if not parts:
        return value
    protocol = f"/{parts['protocol']}" if "protocol" in parts else ""
    return f"{parts['published']}:{parts['target']}{protocol}" if "published" in parts else f"{parts['target']}{protocol}"


_KEYS: dict[str, tuple[str, Callable[[str], Any]]] = {
    "-e": ("environment+", str),
    "--env": ("environment+", str),
    "-l": ("labels+", str),
    "--label": ("deploy.labels+", str),
    "-p": ("ports+", _short_port_syntax),
    "--publish": ("ports+", _short_port_syntax),
    "--network": ("networks+", str),
    "-v": ("volumes+", str),
    "--volume": ("volumes+", str),
    "-u": ("user", str),
    "--user": ("user", str),
    "-w": ("working_dir", str),
    "--workdir": ("working_dir", str),
    "--hostname": ("hostname", str),
    "--mode": ("deploy.mode", str),
    "--replicas": ("deploy.replicas", int),
    "--constraint": ("deploy.placement.constraints+", str),
    "--limit-cpu": ("deploy.resources.limits.cpus", str),
    "--limit-memory": ("deploy.resources.limits.memory", str),
    "--reserve-cpu": ("deploy.resources.reservations.cpus", str),
    "--reserve-memory": ("deploy.resources.reservations.memory", str),
    "--update-delay": ("deploy.update_config.delay", str),
    "--update-parallelism": ("deploy.update_config.parallelism", int),
}
"""The Compose service key and value converter for each `docker run` option. A trailing `+` means that the value is appended to
a list.
"""


def is_docker_run_option(option: str) -> bool:
    """Return True for an option that describes a new container or service, such as `--publish`."""
    return option == "--name" or option in _KEYS


def stack_file_hint(arguments: Sequence[str]) -> str:
    """Return advice for a user who typed `stackd run` with `docker run` arguments: the equivalent stack file and the command to
    deploy it. If the arguments can't be converted, suggest `stackd new` instead.
    """
    try:
        name, text = _stack_file(arguments)
    except LookupError, ValueError:
        return _FALLBACK_HINT
    return f"save this as {name}.yaml, then `stackd apply -f {name}.yaml`\n\n{textwrap.indent(text, '    ')}"


def _stack_file(arguments: Sequence[str]) -> tuple[str, str]:
    """Return the service name and stack file text for `docker run` arguments. Raises LookupError or ValueError if
    unsupported.
    """
    args = iter(arguments)
    service: dict[str, Any] = {"image": ""}
    name = ""
    for arg in args:
        if arg in _FLAGS or arg.startswith("--detach="):
            continue
        if not arg.startswith("-"):
            service["image"] = arg
            break
        option, value = _option(arg, args)
        if option == "--name":
            name = value
        else:
            key, convert = _KEYS[option]
            _put(service, key, convert(_escape_dollars(value)))
    if not service["image"]:
        raise LookupError("no image")
    if command := list(map(_escape_dollars, args)):
        service["command"] = command
    name = name or service["image"].rpartition("/")[2].partition("@")[0].partition(":")[0]
    return name, yaml_text({"services": {name: service}} | _top_level_sections(service))


def _escape_dollars(text: str) -> str:
    """Escape dollar signs for a stack file. The shell has already expanded any variables in the arguments."""
    return text.replace("$", "$$")


def _option(arg: str, args: Iterator[str]) -> tuple[str, str]:
    option, given, value = arg.partition("=")
    return (option, value) if given and option.startswith("--") else (arg, next(args, ""))


def _put(service: dict[str, Any], key: str, value: Any) -> None:
    *path, last = key.split(".")
    for part in path:
        service = service.setdefault(part, {})
    if last.endswith("+"):
        service.setdefault(last[:-1], []).append(value)
    else:
        service[last] = value


def _top_level_sections(service: dict[str, Any]) -> dict[str, Any]:
    """Return the top-level `networks` and `volumes` sections that a Compose file needs for this service definition. Networks
    are declared as external; named volumes are created with the stack.
    """
    volumes = [entry.partition(":")[0] for entry in service.get("volumes", ()) if ":" in entry and entry[0] not in "./~"]
    networks = service.get("networks", ())
    return ({"networks": {one: {"external": True} for one in networks}} if networks else {}) | (
        {"volumes": {one: {} for one in volumes}} if volumes else {}
    )
