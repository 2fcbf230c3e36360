"""Parsers that convert the option values of `docker service create` to Docker API JSON. No I/O.

Each parser takes one string, and raises StackdError if it is invalid.
"""

from __future__ import annotations

import csv
import posixpath
from collections.abc import Callable, Iterable
from typing import Any

from stackd.base.errors import StackdError
from stackd.base.numbers import whole_number
from stackd.spec.syntax import shorthand
from stackd.spec.syntax.ports import LARGEST_PORT, PROTOCOLS, ports

Body = dict[str, Any]

_YES = ("", "true", "1")
_HOST_IP_HINT = "use a stack file instead: `ports: [{target: 80, published: 8080, host_ip: 127.0.0.1}]`"


def _option_error(message: str, hint: str = "") -> StackdError:
    return StackdError("cli.option.bad", message, hint=hint or None)


def parse_assignment(text: str) -> tuple[str, str]:
    """Parse `KEY=VALUE`. A missing value is empty."""
    key, _, value = text.partition("=")
    if not key.strip():
        raise _option_error(f'"{text}" has an empty key', "use KEY=VALUE")
    return key, value


def _fields(text: str, known: str) -> list[tuple[str, str]]:
    """Parse `a=1,b=2` into key-value pairs. A field that contains a comma must be quoted, as in CSV."""
    names = known.split()
    try:
        parts = next(csv.reader([text], strict=True), [])
    except csv.Error as error:
        raise _option_error(f'cannot parse "{text}": {error}') from error
    found = [(key.strip().lower(), value) for key, _, value in (part.partition("=") for part in parts)]
    for key, _ in found:
        if key not in names:
            raise _option_error(f'"{text}": unknown field "{key}"', f"use one of {', '.join(names)}")
    return found


def _last_value(fields: Iterable[tuple[str, str]], *names: str) -> str:
    """Return the last value that a `key=value,...` option gives for any of the field names, or ""."""
    return next((value for key, value in reversed(list(fields)) if key in names), "")


def _is_set(fields: Iterable[tuple[str, str]], *names: str) -> bool:
    return any(key in names and value.lower() in _YES for key, value in fields)


def _mapping_field(fields: Iterable[tuple[str, str]], name: str) -> dict[str, str]:
    return dict(parse_assignment(value) for key, value in fields if key == name)


def _without_empty(**values: Any) -> Body:
    """Return the keyword arguments as a Docker API object, omitting empty values."""
    return {name: value for name, value in values.items() if value not in ("", None, 0, False, {}, [])}


_MOUNT_FIELDS = (
    "type source src target dst destination readonly ro consistency bind-propagation volume-nocopy volume-label volume-driver "
    "volume-opt volume-subpath tmpfs-size tmpfs-mode"
)


def parse_mount(text: str) -> list[Body]:
    """Parse a `--mount` value such as `type=volume,source=data,target=/data`."""
    fields = _fields(text, _MOUNT_FIELDS)
    kind, source = _last_value(fields, "type") or "volume", _last_value(fields, "source", "src")
    target = _last_value(fields, "target", "dst", "destination")
    if kind not in ("volume", "bind", "tmpfs"):
        raise _option_error(f'"{text}": unknown mount type {kind}', "use volume, bind or tmpfs")
    if not posixpath.isabs(target):
        raise _option_error(f'"{text}": target= must be an absolute path', "for example, target=/data")
    if kind == "bind" and not posixpath.isabs(source):
        raise _option_error(f'"{text}": source= must be an absolute path', "use a host directory, such as source=/srv/data")
    mode = _last_value(fields, "tmpfs-mode")
    if mode and not all(digit in "01234567" for digit in mode):
        raise _option_error(f'"{text}": tmpfs-mode must be an octal number', "for example, tmpfs-mode=1777")
    size = _last_value(fields, "tmpfs-size")
    driver = _without_empty(Name=_last_value(fields, "volume-driver"), Options=_mapping_field(fields, "volume-opt"))
    volume = _without_empty(
        NoCopy=_is_set(fields, "volume-nocopy"),
        Labels=_mapping_field(fields, "volume-label"),
        DriverConfig=driver,
        Subpath=_last_value(fields, "volume-subpath"),
    )
    return [
        _without_empty(
            Type=kind,
            Source=source,
            Target=target,
            ReadOnly=_is_set(fields, "readonly", "ro"),
            Consistency=_last_value(fields, "consistency"),
            BindOptions=_without_empty(Propagation=_last_value(fields, "bind-propagation")),
            VolumeOptions=volume,
            TmpfsOptions=_without_empty(SizeBytes=shorthand.byte_size(size) if size else 0, Mode=int(mode or "0", 8)),
        )
    ]


def parse_publish(text: str) -> list[Body]:
    """Parse a `--publish` value such as `8080:80/udp`, `8000-8002:80-82` or `published=8080,target=80,mode=host`."""
    if "=" not in text:
        found = ports(text)
        if any(port.host_ip for port in found):
            raise _option_error(f'"{text}": a host IP address is not supported in this option', _HOST_IP_HINT)
        return [
            _without_empty(Protocol=port.protocol, TargetPort=port.target, PublishedPort=port.published, PublishMode="ingress")
            for port in found
        ]
    fields = _fields(text, "published target protocol mode")
    numbers = [_last_value(fields, "published") or "0", _last_value(fields, "target")]
    protocol, mode = _last_value(fields, "protocol") or "tcp", _last_value(fields, "mode") or "ingress"
    if not all(whole_number(number, most=LARGEST_PORT) is not None for number in numbers) or not int(numbers[1]):
        raise _option_error(
            f'"{text}": target= is required, and ports must be numbers up to {LARGEST_PORT}', "published=8080,target=80"
        )
    if protocol not in PROTOCOLS or mode not in ("ingress", "host"):
        raise _option_error(f'"{text}": protocol must be tcp, udp or sctp, and mode must be ingress or host')
    published, target = map(int, numbers)
    return [_without_empty(Protocol=protocol, TargetPort=target, PublishedPort=published, PublishMode=mode)]


def parse_network(text: str) -> list[Body]:
    """Parse a `--network` value such as `front` or `name=front,alias=web`."""
    if "=" not in text:
        return [{"Target": text}]
    fields = _fields(text, "name alias driver-opt")
    if not (name := _last_value(fields, "name")):
        raise _option_error(f'"{text}": name= is required', "name=front,alias=web")
    aliases = [value for key, value in fields if key == "alias"]
    return [_without_empty(Target=name, Aliases=aliases, DriverOpts=_mapping_field(fields, "driver-opt"))]


def file_reference_parser(kind: str) -> Callable[[str], list[Body]]:
    """Return a parser for `--config` or `--secret` values such as `page` or
    `source=page,target=/page,uid=0,gid=0,mode=0440`.
    """

    def read(text: str) -> list[Body]:
        fields = _fields(text, "source src target uid gid mode") if "=" in text else [("source", text)]
        name, mode = _last_value(fields, "source", "src"), _last_value(fields, "mode") or "0444"
        if not name or not all(digit in "01234567" for digit in mode):
            raise _option_error(
                f'"{text}": source= is required, and mode must be an octal number', f"source={name or 'page'},mode=0440"
            )
        file = {
            "Name": _last_value(fields, "target") or name,
            "UID": _last_value(fields, "uid") or "0",
            "GID": _last_value(fields, "gid") or "0",
            "Mode": int(mode, 8),
        }
        return [{f"{kind}ID": name, f"{kind}Name": name, "File": file}]

    return read


def parse_placement_preference(text: str) -> list[Body]:
    """Parse a `--placement-pref` value such as `spread=node.labels.zone`."""
    how, _, label = text.partition("=")
    if how != "spread" or not label:
        raise _option_error(f'"{text}" is not a valid placement preference', "spread=node.labels.zone")
    return [{"Spread": {"SpreadDescriptor": label}}]


def parse_ulimit(text: str) -> list[Body]:
    """Parse a `--ulimit` value such as `nofile=1024:2048`."""
    name, _, limits = text.partition("=")
    soft, _, hard = limits.partition(":")
    if name not in shorthand.ULIMITS or any(whole_number(one.removeprefix("-")) is None for one in (soft, hard or soft)):
        raise _option_error(f'"{text}" is not a valid ulimit', "nofile=1024:2048")
    return [{"Name": name, "Soft": int(soft), "Hard": int(hard or soft)}]


def parse_generic_resource(text: str) -> list[Body]:
    """Parse a `--generic-resource` value such as `gpu=2`."""
    kind, _, amount = text.partition("=")
    if not kind or whole_number(amount) is None:
        raise _option_error(f'"{text}" is not a valid generic resource', "gpu=2")
    return [{"DiscreteResourceSpec": {"Kind": kind, "Value": int(amount)}}]


def parse_host_entry(text: str) -> list[str]:
    """Convert a value such as `db:10.0.0.7` to a line of /etc/hosts."""
    name, _, address = text.partition(":")
    if not name or not address:
        raise _option_error(f'"{text}" is not of the form HOST:ADDRESS', "db:10.0.0.7")
    return [f"{address} {name}"]


def parse_capability(text: str) -> list[str]:
    return [shorthand.capability(text)]


def parse_credential_spec(text: str) -> Body:
    """Parse a `--credential-spec` value: `file://X` or `registry://X`."""
    kind, _, location = text.partition("://")
    if kind not in ("file", "registry") or not location:
        raise _option_error(f'"{text}" is not a valid credential spec', "file://spec.json or registry://key")
    return {kind.capitalize(): location}


def parse_ratio(text: str) -> float:
    try:
        number = float(text)
    except ValueError:
        number = -1.0
    if not 0 <= number <= 1:
        raise _option_error(f'"{text}" is not a valid ratio', "use a number between 0 and 1, such as 0.25")
    return number


def parse_count(text: str) -> int:
    if whole_number(text) is None:
        raise _option_error(f'"{text}" is not a non-negative integer')
    return int(text)


def parse_oom_score(text: str) -> int:
    if whole_number(text.removeprefix("-"), most=1000) is None:
        raise _option_error(f'"{text}" is not an integer between -1000 and 1000')
    return int(text)


def choice_parser(*known: str) -> Callable[[str], str]:
    """Return a parser that accepts only the given values."""

    def read(text: str) -> str:
        if text not in known:
            raise _option_error(f'unknown value "{text}"', f"use one of {', '.join(known)}")
        return text

    return read
