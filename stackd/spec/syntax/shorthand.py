"""Parsers for scalar values in stack files: durations, sizes, CPUs, commands, images, signals and names.

The parsers know nothing about files. They raise StackdError without a position, and the caller adds it.
"""

from __future__ import annotations

import ipaddress
import posixpath
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from fractions import Fraction
from functools import lru_cache

from stackd.base.errors import StackdError
from stackd.base.time import HOUR, MILLISECOND, MINUTE, SECOND, Duration
from stackd.spec.nodes import nearest, shortened
from stackd.spec.stack import Device, RestartCondition, RestartPolicy

_LONGEST = 40
"""Maximum length of a number with its unit. The largest 64-bit value needs half of it."""

_LARGEST = 2**63 - 1

_UNITS = {"ns": 1, "us": 1000, "µs": 1000, "μs": 1000, "ms": MILLISECOND, "s": SECOND, "m": MINUTE, "h": HOUR}
_DURATION_PART = re.compile(r"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h)")
_DURATION = re.compile(rf"\+?(?:0|(?:{_DURATION_PART.pattern})+)")

_NUMBER = r"(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]{1,2})?"
_SIZE = re.compile(rf"({_NUMBER}) ?([kmgtp]?)i?b?", re.IGNORECASE)
_SIZE_POWERS = " kmgtp"

_CPUS = re.compile(rf"{_NUMBER}|[0-9]+/0*[1-9][0-9]*")

_SIGNALS = (
    "ABRT ALRM BUS CHLD CLD CONT FPE HUP ILL INT IO IOT KILL PIPE POLL PROF PWR QUIT SEGV STKFLT STOP SYS TERM TRAP TSTP"
    " TTIN TTOU URG USR1 USR2 VTALRM WINCH XCPU XFSZ"
)
SIGNALS = frozenset(_SIGNALS.split())
"""Linux signal names without the SIG prefix. Real-time signals are written RTMIN+n or RTMAX-n."""

_REALTIME = re.compile(r"RTMIN(\+([0-9]|1[0-5]))?|RTMAX(-([0-9]|1[0-4]))?")
_LARGEST_SIGNAL = 64

# The grammar of image references: an optional registry, a lower-case repository path, a tag and a digest.
_DOMAIN_PART = r"[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?"
_IMAGE_NAME = r"[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*"
_IMAGE = re.compile(
    rf"(?:{_DOMAIN_PART}(?:\.{_DOMAIN_PART})*(?::[0-9]+)?/)?{_IMAGE_NAME}(?:/{_IMAGE_NAME})*"
    r"(?::[A-Za-z0-9_][A-Za-z0-9_.-]{0,127})?(?:@[A-Za-z][A-Za-z0-9]*(?:[-_+.][A-Za-z][A-Za-z0-9]*)*:[0-9a-fA-F]{32,})?"
)
_IMAGE_LENGTH = 512
_IMAGE_ID = re.compile(r"[0-9a-f]{64}")

_CAPABILITIES = (
    "AUDIT_CONTROL AUDIT_READ AUDIT_WRITE BLOCK_SUSPEND BPF CHECKPOINT_RESTORE CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER"
    " FSETID IPC_LOCK IPC_OWNER KILL LEASE LINUX_IMMUTABLE MAC_ADMIN MAC_OVERRIDE MKNOD NET_ADMIN NET_BIND_SERVICE"
    " NET_BROADCAST NET_RAW PERFMON SETFCAP SETGID SETPCAP SETUID SYSLOG SYS_ADMIN SYS_BOOT SYS_CHROOT SYS_MODULE SYS_NICE"
    " SYS_PACCT SYS_PTRACE SYS_RAWIO SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG WAKE_ALARM"
)
CAPABILITIES = frozenset(_CAPABILITIES.split())
"""Linux capability names without the CAP_ prefix (capabilities(7))."""

_ULIMITS = "as core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack"
ULIMITS = frozenset(_ULIMITS.split())
"""The ulimit names that Docker supports (getrlimit(2))."""

_CPU_LIST = re.compile(r"[0-9]{1,4}(-[0-9]{1,4})?(,[0-9]{1,4}(-[0-9]{1,4})?)*")
_CGROUP_RULE = re.compile(r"[acb] ([0-9]{1,10}|\*):([0-9]{1,10}|\*) [rwm]{1,3}")
_DEVICE_PERMISSIONS = re.compile(r"[rwm]{1,3}")

_TMPFS_DEFAULTS = frozenset({"rw", "noexec", "nosuid", "nodev"})
"""Mount options that a tmpfs has by default."""

TMPFS_OPTION = re.compile(
    r"ro|exec|suid|(no|rel|strict)atime|nodiratime|[ug]id=[0-9]{1,9}|nr_inodes=[0-9]{1,9}[km]?|size=[0-9]{1,3}%"
)
"""Matches the tmpfs mount options that are passed on as written."""


@dataclass(frozen=True, slots=True)
class Tmpfs:
    """A tmpfs mount. A size or mode of 0 selects the kernel's default."""

    path: str
    size_bytes: int
    mode: int
    options: tuple[str, ...] = ()


_STACK_NAME = re.compile(r"[a-z0-9][a-z0-9_-]*")
_SERVICE_NAME = re.compile(r"[a-zA-Z0-9]+(?:[-_]+[a-zA-Z0-9]+)*")
_OBJECT_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9._-]*")
_PLUGIN_VOLUME_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9._/:=,;+#-]*")
_GO_TEMPLATE = re.compile(r"\{\{[^{}]*\}\}")
_KEY = re.compile(r"[a-zA-Z0-9._-]+")
_HOSTNAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9._-]*[a-zA-Z0-9])?")
MAX_NAME = 63
"""Maximum length of a name that is used as a DNS label (RFC 1035 section 2.3.4)."""

MAX_OBJECT_NAME = 128
"""Maximum length of a network, volume, config or secret name. With the stack name as prefix, a volume name must still be a
valid file name.
"""


def parse_or_default[T](parse: Callable[[str], T], text: str, default: T) -> T:
    """Return `parse(text)`, or `default` if the text is empty or invalid. An invalid value was already reported when the stack
    file was read.
    """
    try:
        return parse(text) if text else default
    except StackdError:
        return default


def duration(text: str) -> Duration:
    """Parse a duration such as `1m30s` or `1.5h` to nanoseconds. Uses Go's syntax, like the Docker CLI, but rejects
    negatives.
    """
    if len(text) > _LONGEST or not _DURATION.fullmatch(text):
        raise StackdError("spec.duration.bad", f'"{shortened(text)}" is not a valid duration', hint=_duration_hint(text))
    parts = _DURATION_PART.findall(text)
    total = sum(_exact(number, _UNITS[unit]) for number, unit in parts)
    if total > _LARGEST:
        raise StackdError("spec.duration.bad", f'"{text}" exceeds the maximum duration of 292 years')
    return Duration(total)


def _exact(number: str, unit: int) -> int:
    """Return `number` times `unit`, truncated to an integer. Whole numbers take a fast path."""
    return int(number) * unit if number.isdecimal() else int(Fraction(Decimal(number)) * unit)


def _duration_hint(text: str) -> str:
    if text.startswith("-"):
        return "a duration cannot be negative"
    if re.fullmatch(r"[0-9]{1,12}", text):
        return f'add a unit: "{text}s"'
    if len(text) <= _LONGEST and _DURATION.fullmatch(joined := "".join(text.split())):
        return f'remove the spaces: "{joined}"'
    return "use a number with a unit, such as 30s, 1m30s or 500ms"


def _decimal_comma_hint(text: str) -> str | None:
    """Return a hint if the number uses a decimal comma."""
    is_comma = re.fullmatch(r"[0-9]{1,12},[0-9]{1,12} ?[A-Za-z]{0,3}", text)
    return f'use a decimal point: "{text.replace(",", ".")}"' if is_comma else None


def byte_size(text: str) -> int:
    """Parse a size such as `64M` or `1.5g` to bytes. Units are powers of 1024."""
    found = _SIZE.fullmatch(text) if len(text) <= _LONGEST else None
    if found is None:
        hint = _decimal_comma_hint(text) or "use a number with the unit k, m, g or t, such as 64M"
        raise StackdError("spec.size.bad", f'"{shortened(text)}" is not a valid size', hint=hint)
    number, unit = found.groups()
    size = _exact(number, 1024 ** _SIZE_POWERS.index(unit.lower() or " "))
    if size > _LARGEST:
        raise StackdError("spec.size.bad", f'the size "{text}" is too large')
    return size


def nano_cpus(text: str) -> int:
    """Parse a CPU count such as `0.5` or `1/2` to billionths of a core. Finer fractions are rejected, not rounded."""
    if len(text) > _LONGEST or not _CPUS.fullmatch(text):
        hint = _decimal_comma_hint(text) or "use a number such as 0.5 or 2"
        raise StackdError("spec.cpus.bad", f'"{shortened(text)}" is not a valid number of CPUs', hint=hint)
    value = _billionths(text)
    if value.denominator != 1 or value > _LARGEST:
        raise StackdError(
            "spec.cpus.bad", f'the CPU count "{text}" is too precise or too large', hint="use at most nine decimal places"
        )
    return int(value)


@lru_cache(256)  # the checks of every service parse the same few values
def _billionths(text: str) -> Fraction:
    return Fraction(f"0{text}" if text.startswith(".") else text) * 10**9


def command(text: str) -> tuple[str, ...]:
    """Split a command line into arguments as the Docker CLI does (it uses google/shlex).

    Python's shlex differs: it treats `#` inside a word as a comment, and keeps backslashes inside quotes.
    """
    words: list[str] = []
    word: list[str] | None = None
    quote = ""
    characters = iter(text)
    for character in characters:
        if quote:
            if character == quote:
                quote = ""
            elif character == "\\" and quote == '"':
                _append(word, _escaped(characters, text))
            else:
                _append(word, character)
        elif character in " \t\r\n":
            if word is not None:
                words.append("".join(word))
            word = None
        elif character == "#" and word is None:
            for skipped in characters:
                if skipped == "\n":
                    break
        else:
            word = [] if word is None else word
            if character in "\"'":
                quote = character
            else:
                word.append(_escaped(characters, text) if character == "\\" else character)
    if quote:
        hint = f"add the closing {quote}, or write the command as a list"
        raise StackdError("spec.command.bad", f'unterminated quote in "{shortened(text)}"', hint=hint)
    return (*words, "".join(word)) if word is not None else tuple(words)


def _append(word: list[str] | None, character: str) -> None:
    assert word is not None  # a quote always opens within a word
    word.append(character)


def _escaped(characters: Iterator[str], text: str) -> str:
    character = next(characters, None)
    if character is None:
        raise StackdError(
            "spec.command.bad", f'"{shortened(text)}" ends with a backslash', hint="write two backslashes for a literal one"
        )
    return character


def image(text: str) -> str:
    """Return `text` if it is a valid image reference."""
    if len(text) <= _IMAGE_LENGTH and _IMAGE.fullmatch(text):
        return text
    hint = "use a reference such as registry.example.com/team/app:1.4"
    if len(text) <= _IMAGE_LENGTH and _IMAGE.fullmatch(text.lower()):
        hint = f"use lower case: {text.lower()}"
    raise StackdError("spec.image.bad", f'"{shortened(text)}" is not a valid image reference', hint=hint)


def image_with_tag(text: str) -> str:
    """Return the image reference as Docker displays it: without `docker.io/`, and with `:latest` if it has no tag or digest.

    Raises StackdError `spec.image.bad`.
    """
    image(text)
    name = text.removeprefix("index.").removeprefix("docker.io/").removeprefix("library/")
    is_complete = "@" in name or ":" in name.rpartition("/")[2] or _IMAGE_ID.fullmatch(name)
    return name if is_complete else f"{name}:latest"


def signal(text: str) -> str:
    """Return `text` if it is a Linux signal name, with or without SIG, or a signal number."""
    name = text.upper().removeprefix("SIG")
    if (
        name in SIGNALS
        or _REALTIME.fullmatch(name)
        or (name.isdecimal() and len(name) < 3 and 1 <= int(name) <= _LARGEST_SIGNAL)
    ):
        return text
    near = nearest(name, sorted(SIGNALS))
    hint = f"did you mean SIG{near}?" if near else None
    raise StackdError("spec.signal.bad", f'unknown signal "{shortened(text)}"', hint=hint)


def restart(text: str) -> RestartPolicy | None:
    """Parse a service's `restart` key as the Docker CLI does. None selects the default policy."""
    condition, _, attempts = text.partition(":")
    if condition == "on-failure" and (not attempts or re.fullmatch(r"[0-9]{1,9}", attempts)):
        return RestartPolicy(condition=RestartCondition.ON_FAILURE, max_attempts=int(attempts or 0))
    if condition in ("always", "unless-stopped") and re.fullmatch(r"[0-9]{0,9}", attempts):
        return RestartPolicy(condition=RestartCondition.ANY)
    if text in ("no", ""):
        return None
    hint = "use no, always, unless-stopped, on-failure or on-failure:3"
    raise StackdError("spec.restart.bad", f'"{shortened(text)}" is not a valid restart policy', hint=hint)


def stack_name(text: str) -> str:
    """Return `text` if it is a valid stack name."""
    if _STACK_NAME.fullmatch(text) and len(text) <= MAX_NAME:
        return text
    raise StackdError(
        "spec.name.bad",
        f'"{shortened(text)}" is not a valid stack name',
        hint=f"use at most {MAX_NAME} lower-case letters, digits, - and _, starting with a letter or digit",
    )


def service_name(text: str, *, has_dots: bool = False) -> str:
    """Return `text` if it is a valid service name. Swarm's rule applies, which makes every name usable in DNS."""
    is_dns_name = all(map(_SERVICE_NAME.fullmatch, text.split(".")))
    if is_dns_name and (has_dots or "." not in text):
        return text
    hint = "use letters, digits, - and _, starting and ending with a letter or digit"
    hint += "; dots need `x-stackd: {dialect: compose}`" if is_dns_name else ""
    raise StackdError("spec.name.bad", f'"{shortened(text)}" is not a valid service name', hint=hint)


def is_key(text: str) -> bool:
    """Return True if the Compose syntax allows `text` as the key of a service or top-level object."""
    return _KEY.fullmatch(text) is not None


def object_name(text: str) -> str:
    """Return `text` if it is a valid volume, config or secret name."""
    if _OBJECT_NAME.fullmatch(text) and len(text) <= MAX_OBJECT_NAME:
        return text
    hint = f"use at most {MAX_OBJECT_NAME} letters, digits, - _ and ., starting with a letter or digit"
    raise StackdError("spec.name.bad", f'"{shortened(text)}" is not a valid name', hint=hint)


def volume_name(text: str) -> str:
    """Return `text` if it is a valid volume name. A Go template such as `{{.Task.Slot}}` may stand for a part of it."""
    if "{{" not in text:
        return object_name(text)
    if not _OBJECT_NAME.fullmatch(_GO_TEMPLATE.sub("x", text)):
        hint = "use letters, digits, - _ and . around the template, starting with a letter or digit"
        raise StackdError("spec.name.bad", f'"{shortened(text)}" is not a valid name', hint=hint)
    return text


def plugin_volume_name(text: str) -> str:
    """Return `text` if a volume plugin may accept it as a name, such as `share/site` or `name=db,size=10`. It must not look
    like a host folder, or change as a part of a URL.
    """
    plain = _GO_TEMPLATE.sub("x", text)
    has_plain_parts = {"", ".", ".."}.isdisjoint(plain.split("/"))
    if _PLUGIN_VOLUME_NAME.fullmatch(plain) and has_plain_parts and len(plain) <= MAX_OBJECT_NAME:
        return text
    hint = f"use at most {MAX_OBJECT_NAME} letters, digits and - _ . : = , ; + #, in parts that single slashes separate"
    raise StackdError("spec.name.bad", f'"{shortened(text)}" is not a valid name', hint=hint)


def hostname(text: str) -> str:
    """Return `text` if it is a valid container hostname. A Go template such as `{{.Node.Hostname}}` is accepted here and
    checked later, when its values are known.
    """
    if "{{" in text or (_HOSTNAME.fullmatch(text) and len(text) <= MAX_NAME):
        return text
    hint = f"use letters, digits, - _ and ., at most {MAX_NAME} characters"
    raise StackdError("spec.hostname.bad", f'"{shortened(text)}" is not a valid host name', hint=hint)


def absolute_path(text: str) -> str:
    """Return `text` if it is an absolute path in a container."""
    if text.startswith("/") and "\0" not in text:
        return text
    raise StackdError("spec.path.relative", f'"{shortened(text)}" is not an absolute path', hint="start it with /")


def inner_path(text: str) -> str:
    """Return `text` if it is a relative path that stays inside its base directory."""
    normal = posixpath.normpath(text)
    if text.startswith("/") or normal == ".." or normal.startswith("../") or "\0" in text:
        raise StackdError(
            "spec.path.outside", f'"{shortened(text)}" points outside the volume', hint="use a relative path inside the volume"
        )
    return text


def tmpfs(text: str) -> Tmpfs:
    """Parse a tmpfs mount such as `/run:size=64m,mode=1770,uid=1000,exec`."""
    path, _, options = text.partition(":")
    absolute_path(path)
    size, mode, others = 0, 0, set()
    for option in filter(None, options.split(",")):
        name, _, value = option.partition("=")
        if TMPFS_OPTION.fullmatch(option):
            others.add(option)
        elif name == "size" and value:
            size = byte_size(value)
        elif name == "mode" and re.fullmatch(r"[0-7]{3,4}", value):
            mode = int(value, 8)
        elif option not in _TMPFS_DEFAULTS:
            message = f'"{shortened(text)}" has an unknown option: {shortened(option)}'
            raise StackdError("spec.tmpfs.bad", message, hint="use size, mode, uid, gid, exec, suid, ro, noatime or nr_inodes")
    return Tmpfs(path, size, mode, tuple(sorted(others)))


def device(text: str) -> Device:
    """Parse a device mapping such as `/dev/ttyUSB0:/dev/modem:rw`."""
    parts = text.split(":")
    source, target = parts[0], parts[1] if len(parts) > 1 else parts[0]
    permissions = parts[2] if len(parts) > 2 else "rwm"
    if len(parts) == 2 and _DEVICE_PERMISSIONS.fullmatch(parts[1]):
        target, permissions = source, parts[1]
    paths = source.startswith("/") and target.startswith("/")
    if len(parts) > 3 or not paths or not _DEVICE_PERMISSIONS.fullmatch(permissions):
        hint = "use SOURCE[:TARGET[:rwm]], such as /dev/ttyUSB0:/dev/modem:rw"
        raise StackdError("spec.device.bad", f'"{shortened(text)}" is not a valid device mapping', hint=hint)
    return Device(source=source, target=target, permissions=permissions)


def capability_name(text: str) -> str:
    """Return the kernel's name for a capability, such as CAP_NET_ADMIN for `net_admin`. ALL stays ALL."""
    name = text.upper()
    return name if name == "ALL" or name.startswith("CAP_") else f"CAP_{name}"


def capability(text: str) -> str:
    """Return `text` if it names a Linux capability, in any case and with or without CAP_."""
    name = capability_name(text).removeprefix("CAP_")
    if text.upper() == "ALL" or name in CAPABILITIES:
        return text
    near = nearest(name, sorted(CAPABILITIES))
    hint = f"did you mean {near}?" if near else None
    raise StackdError("spec.capability.bad", f'unknown capability "{shortened(text)}"', hint=hint)


def platform(text: str) -> str:
    """Return `text` if it is `OS/ARCHITECTURE[/VARIANT]`, or only an OS or architecture."""
    if re.fullmatch(r"[a-z0-9]+(?:/[a-z0-9_]+){0,2}", text) and len(text) <= _LONGEST:
        return text
    raise StackdError(
        "spec.platform.bad", f'"{shortened(text)}" is not a valid platform', hint="use OS/ARCHITECTURE, such as linux/amd64"
    )


def resource_kind(text: str) -> str:
    """Return `text` if it is a valid name for a generic resource (semantics 27)."""
    if re.fullmatch(r"[a-zA-Z][a-zA-Z0-9_.-]{2,}", text) and text not in ("container", "attachment"):
        return text
    hint = "use at least three letters, digits, - _ or ., such as gpu"
    raise StackdError("spec.resources.generic", f'"{shortened(text)}" is not a valid generic resource name', hint=hint)


def address(text: str) -> str:
    """Return `text` if it is an IP address. Raises StackdError `spec.address.bad`."""
    try:
        ipaddress.ip_address(text)
    except ValueError as exc:
        raise StackdError(
            "spec.address.bad", f'"{text[:60]}" is not a valid IP address', hint="use an address such as 10.0.0.53"
        ) from exc
    return text


def cpu_list(text: str) -> str:
    """Return `text` if it is a list of CPU numbers and ranges. Raises StackdError `spec.cpus.bad`."""
    if _CPU_LIST.fullmatch(text):
        return text
    raise StackdError(
        "spec.cpus.bad", f'"{shortened(text)}" is not a list of CPUs', hint="use numbers and ranges, such as 0-3,8"
    )


def cgroup_rule(text: str) -> str:
    """Return `text` if it is a rule of the kernel's device cgroup. Raises StackdError `spec.device.bad`."""
    if _CGROUP_RULE.fullmatch(text):
        return text
    hint = 'write TYPE MAJOR:MINOR PERMISSIONS, such as "c 189:* rmw"'
    raise StackdError("spec.device.bad", f'"{shortened(text)}" is not a valid device cgroup rule', hint=hint)


@lru_cache(16_384)
def tagged_name(reference: str) -> str:
    """Return an image's name with its tag and without a digest. A task without an image may have any text there."""
    with suppress(StackdError):
        return image_with_tag(reference.partition("@")[0])
    return reference
