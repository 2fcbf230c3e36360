"""What people write behind the options of `docker service create`, as the JSON of Docker's API. Pure.

Each function takes one text and raises StackdError with a sentence about it.
"""

from __future__ import annotations

import csv
import posixpath
from collections.abc import Callable, Iterable
from typing import Any

from stackd.base.errors import StackdError
from stackd.spec import shorthand
from stackd.spec.ports import LARGEST_PORT, PROTOCOLS, ports

Body = dict[str, Any]

_YES = ("", "true", "1")
_HOST_FILES = "a stack file can say that: `ports: [{target: 80, published: 8080, host_ip: 127.0.0.1}]`"


def _bad(message: str, hint: str = "") -> StackdError:
    return StackdError("cli.option.bad", message, hint=hint or None)


def assignment(text: str) -> tuple[str, str]:
    """`KEY=VALUE`; without a value it is empty."""
    key, _, value = text.partition("=")
    if not key.strip():
        raise _bad(f'"{text}" has no name', "write KEY=VALUE")
    return key, value


def _fields(text: str, known: str) -> list[tuple[str, str]]:
    """The fields of `a=1,b=2`; one with a comma is quoted, as in CSV."""
    words = known.split()
    try:
        parts = next(csv.reader([text], strict=True), [])
    except csv.Error as error:
        raise _bad(f'"{text}" can\'t be read: {error}') from error
    found = [(key.strip().lower(), value) for key, _, value in (part.partition("=") for part in parts)]
    for key, _ in found:
        if key not in words:
            raise _bad(f'"{text}": there is no "{key}"', f"one of {', '.join(words)}")
    return found


def _one(fields: Iterable[tuple[str, str]], *names: str) -> str:
    """The last value under one of the names."""
    return next((value for key, value in reversed(list(fields)) if key in names), "")


def _is_set(fields: Iterable[tuple[str, str]], *names: str) -> bool:
    return any(key in names and value.lower() in _YES for key, value in fields)


def _all(fields: Iterable[tuple[str, str]], name: str) -> dict[str, str]:
    return dict(assignment(value) for key, value in fields if key == name)


def _filled(**values: Any) -> Body:
    """Those that say something, in the case of the API."""
    return {name: value for name, value in values.items() if value not in ("", None, 0, False, {}, [])}


_MOUNT = (
    "type source src target dst destination readonly ro consistency bind-propagation volume-nocopy volume-label volume-driver "
    "volume-opt volume-subpath tmpfs-size tmpfs-mode"
)


def mount(text: str) -> list[Body]:
    """`type=volume,source=data,target=/data`."""
    fields = _fields(text, _MOUNT)
    kind, source = _one(fields, "type") or "volume", _one(fields, "source", "src")
    target = _one(fields, "target", "dst", "destination")
    if kind not in ("volume", "bind", "tmpfs"):
        raise _bad(f'"{text}": there is no mount of the type {kind}', "volume, bind or tmpfs")
    if not posixpath.isabs(target):
        raise _bad(f'"{text}": target= is missing, or no absolute path', "such as target=/data")
    if kind == "bind" and not posixpath.isabs(source):
        raise _bad(f'"{text}": source= is missing, or no absolute path', "a folder of the nodes, such as source=/srv/data")
    mode = _one(fields, "tmpfs-mode")
    if mode and not all(digit in "01234567" for digit in mode):
        raise _bad(f'"{text}": tmpfs-mode is an octal number', "such as tmpfs-mode=1777")
    size = _one(fields, "tmpfs-size")
    driver = _filled(Name=_one(fields, "volume-driver"), Options=_all(fields, "volume-opt"))
    volume = _filled(
        NoCopy=_is_set(fields, "volume-nocopy"),
        Labels=_all(fields, "volume-label"),
        DriverConfig=driver,
        Subpath=_one(fields, "volume-subpath"),
    )
    return [
        _filled(
            Type=kind,
            Source=source,
            Target=target,
            ReadOnly=_is_set(fields, "readonly", "ro"),
            Consistency=_one(fields, "consistency"),
            BindOptions=_filled(Propagation=_one(fields, "bind-propagation")),
            VolumeOptions=volume,
            TmpfsOptions=_filled(SizeBytes=shorthand.byte_size(size) if size else 0, Mode=int(mode or "0", 8)),
        )
    ]


def publish(text: str) -> list[Body]:
    """`8080:80/udp`, `8000-8002:80-82` or `published=8080,target=80,mode=host`."""
    if "=" not in text:
        found = ports(text)
        if any(port.host_ip for port in found):
            raise _bad(f'"{text}" names an address of the host', _HOST_FILES)
        return [
            _filled(Protocol=port.protocol, TargetPort=port.target, PublishedPort=port.published, PublishMode="ingress")
            for port in found
        ]
    fields = _fields(text, "published target protocol mode")
    numbers = [_one(fields, "published") or "0", _one(fields, "target")]
    protocol, mode = _one(fields, "protocol") or "tcp", _one(fields, "mode") or "ingress"
    if not all(number.isdecimal() and int(number) <= LARGEST_PORT for number in numbers) or not int(numbers[1]):
        raise _bad(f'"{text}": ports are numbers up to {LARGEST_PORT}, and target= has to be there', "published=8080,target=80")
    if protocol not in PROTOCOLS or mode not in ("ingress", "host"):
        raise _bad(f'"{text}": the protocol is tcp, udp or sctp, the mode ingress or host')
    outside, target = map(int, numbers)
    return [_filled(Protocol=protocol, TargetPort=target, PublishedPort=outside, PublishMode=mode)]


def network(text: str) -> list[Body]:
    """`front` or `name=front,alias=web`."""
    if "=" not in text:
        return [{"Target": text}]
    fields = _fields(text, "name alias driver-opt")
    if not (name := _one(fields, "name")):
        raise _bad(f'"{text}" names no network', "name=front,alias=web")
    aliases = [value for key, value in fields if key == "alias"]
    return [_filled(Target=name, Aliases=aliases, DriverOpts=_all(fields, "driver-opt"))]


def file_of(kind: str) -> Callable[[str], list[Body]]:
    """Reads `page` or `source=page,target=/page,uid=0,gid=0,mode=0440`, of a Config or Secret."""

    def read(text: str) -> list[Body]:
        fields = _fields(text, "source src target uid gid mode") if "=" in text else [("source", text)]
        name, mode = _one(fields, "source", "src"), _one(fields, "mode") or "0444"
        if not name or not all(digit in "01234567" for digit in mode):
            raise _bad(f'"{text}": source= is missing, or the mode no octal number', f"source={name or 'page'},mode=0440")
        file = {
            "Name": _one(fields, "target") or name,
            "UID": _one(fields, "uid") or "0",
            "GID": _one(fields, "gid") or "0",
            "Mode": int(mode, 8),
        }
        return [{f"{kind}ID": name, f"{kind}Name": name, "File": file}]

    return read


def preference(text: str) -> list[Body]:
    """`spread=node.labels.zone`."""
    how, _, label = text.partition("=")
    if how != "spread" or not label:
        raise _bad(f'"{text}" is no preference', "spread=node.labels.zone")
    return [{"Spread": {"SpreadDescriptor": label}}]


def ulimit(text: str) -> list[Body]:
    """`nofile=1024:2048`."""
    name, _, limits = text.partition("=")
    soft, _, hard = limits.partition(":")
    if name not in shorthand.ULIMITS or not all(one.lstrip("-").isdecimal() for one in (soft, hard or soft)):
        raise _bad(f'"{text}" is no ulimit', "nofile=1024:2048")
    return [{"Name": name, "Soft": int(soft), "Hard": int(hard or soft)}]


def resource(text: str) -> list[Body]:
    """`gpu=2`."""
    kind, _, amount = text.partition("=")
    if not kind or not amount.isdecimal():
        raise _bad(f'"{text}" is no amount of a resource', "gpu=2")
    return [{"DiscreteResourceSpec": {"Kind": kind, "Value": int(amount)}}]


def host(text: str) -> list[str]:
    """`db:10.0.0.7`, as a line of the hosts file."""
    name, _, address = text.partition(":")
    if not name or not address:
        raise _bad(f'"{text}" is no host with its address', "db:10.0.0.7")
    return [f"{address} {name}"]


def capability(text: str) -> list[str]:
    return [shorthand.capability(text)]


def credentials(text: str) -> Body:
    """`file://X` or `registry://X`."""
    kind, _, place = text.partition("://")
    if kind not in ("file", "registry") or not place:
        raise _bad(f'"{text}" is no credential spec', "file://spec.json or registry://key")
    return {kind.capitalize(): place}


def ratio(text: str) -> float:
    try:
        number = float(text)
    except ValueError:
        number = -1.0
    if not 0 <= number <= 1:
        raise _bad(f'"{text}" is no share', "a number between 0 and 1, such as 0.25")
    return number


def whole(text: str) -> int:
    if not text.isdecimal():
        raise _bad(f'"{text}" is no whole number')
    return int(text)


def score(text: str) -> int:
    if not text.lstrip("-").isdecimal() or not -1000 <= int(text) <= 1000:
        raise _bad(f'"{text}" is no number between -1000 and 1000')
    return int(text)


def word(*known: str) -> Callable[[str], str]:
    """One of these."""

    def read(text: str) -> str:
        if text not in known:
            raise _bad(f'"{text}" isn\'t known here', f"one of {', '.join(known)}")
        return text

    return read
