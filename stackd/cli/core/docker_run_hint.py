"""The stack file that does what `docker service create ...` or `docker run ...` would: for people who type that here. Pure.

It knows the options of the usual tutorials. With any other it says how to begin a file instead of leaving something out.
"""

from __future__ import annotations

import textwrap
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from stackd.spec.yamltext import yaml_text

_BEGIN = "`stackd new NAME` writes one to begin with, `stackd apply -f NAME` runs it"

_FLAGS = frozenset(("-d", "--detach", "--rm", "-i", "-t", "-it", "-ti", "--interactive", "--tty", "-q", "--quiet"))


def _published(value: str) -> str:
    """`published=8080,target=80` in the short form; what is short already stays."""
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
    "-p": ("ports+", _published),
    "--publish": ("ports+", _published),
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
"""Where the value of an option stands in a service; `+` is one more entry of a list."""


def stack_file_hint(arguments: Sequence[str]) -> str:
    """The file and the command that deploys it, or how to begin a file."""
    try:
        name, text = _stack_file(arguments)
    except (LookupError, ValueError):
        return _BEGIN
    return f"save this as {name}.yaml, then `stackd apply -f {name}.yaml`\n\n{textwrap.indent(text, '    ')}"


def _stack_file(arguments: Sequence[str]) -> tuple[str, str]:
    """Name and text of the file. Raises LookupError or ValueError for what isn't known here."""
    words = iter(arguments)
    service: dict[str, Any] = {"image": ""}
    name = ""
    for word in words:
        if word in _FLAGS or word.startswith("--detach="):
            continue
        if not word.startswith("-"):
            service["image"] = word
            break
        option, value = _option(word, words)
        if option == "--name":
            name = value
        else:
            key, convert = _KEYS[option]
            _put(service, key, convert(_literal(value)))
    if not service["image"]:
        raise LookupError("no image")
    if command := list(map(_literal, words)):
        service["command"] = command
    name = name or service["image"].rpartition("/")[2].partition("@")[0].partition(":")[0]
    return name, yaml_text({"services": {name: service}} | _shared(service))


def _literal(text: str) -> str:
    """In a stack file a dollar sign begins a variable; the shell has filled in those that were typed."""
    return text.replace("$", "$$")


def _option(word: str, words: Iterator[str]) -> tuple[str, str]:
    option, given, value = word.partition("=")
    return (option, value) if given and option.startswith("--") else (word, next(words, ""))


def _put(service: dict[str, Any], key: str, value: Any) -> None:
    *path, last = key.split(".")
    for part in path:
        service = service.setdefault(part, {})
    if last.endswith("+"):
        service.setdefault(last[:-1], []).append(value)
    else:
        service[last] = value


def _shared(service: dict[str, Any]) -> dict[str, Any]:
    """The networks and volumes that the service names: networks are there already, volumes are made."""
    volumes = [entry.partition(":")[0] for entry in service.get("volumes", ()) if ":" in entry and entry[0] not in "./~"]
    networks = service.get("networks", ())
    return ({"networks": {one: {"external": True} for one in networks}} if networks else {}) | (
        {"volumes": {one: {} for one in volumes}} if volumes else {}
    )
