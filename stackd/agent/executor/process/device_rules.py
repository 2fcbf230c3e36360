"""The devices that a container may open, and their enforcement: a list in cgroup v1, and a BPF program in cgroup v2."""

from __future__ import annotations

import ctypes
import errno
import os
import stat
import struct
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from stackd.agent.executor.monitor.rootfs.devices import DEFAULT_DEVICES, devices_under
from stackd.spec.stack import ContainerSpec, MountType
from stackd.util.syscalls import syscall

_BPF_SYSCALLS = {"x86_64": 321, "aarch64": 280, "riscv64": 280}
_PROG_LOAD, _PROG_ATTACH, _PROG_TYPE_CGROUP_DEVICE, _CGROUP_DEVICE, _ALLOW_MULTI = 5, 8, 15, 6, 2
_LOAD, _JUMP_IF_DIFFERENT, _JUMP_IF_ANY_BIT, _MOVE, _EXIT = 0x61, 0x55, 0x45, 0xB7, 0x95
_REQUEST_BITS = {"b": 1, "c": 2, "m": 1 << 16, "r": 2 << 16, "w": 4 << 16}
"""The bits of `access_type` in `struct bpf_cgroup_dev_ctx`."""

_ALWAYS = ("a *:* m", "c 5:2 rw", "c 136:* rw", "c 10:200 rw")
"""Creating any device file, and using ptmx, the container's terminals and tun, as in Docker."""


class DeviceRule(NamedTuple):
    """Permission for block (`b`) or character (`c`) devices. A number may be `*`, and `access` is a subset of `rwm`."""

    kind: str
    major: str
    minor: str
    access: str = "rwm"

    def __str__(self) -> str:
        return f"{self.kind} {self.major}:{self.minor} {self.access}"


def device_rules(container: ContainerSpec) -> tuple[DeviceRule, ...]:
    """Return the rules for the default devices, `devices`, `device_cgroup_rules`, and what the container mounts from /dev."""
    rules = [DeviceRule("c", str(major), str(minor)) for major, minor in DEFAULT_DEVICES.values()]
    for kind, *rest in (text.replace(":", " ").split() for text in (*_ALWAYS, *container.device_cgroup_rules)):
        rules += (DeviceRule(one, *rest) for one in kind.replace("a", "bc"))
    mounted = (one.source for one in container.mounts if one.type is MountType.BIND and f"{one.source}/".startswith("/dev/"))
    for source in (*(device.source for device in container.devices), *mounted):
        with suppress(OSError, ValueError):  # the monitor reports a missing device
            for _, node in devices_under(source, source):
                kind = "b" if stat.S_ISBLK(node.st_mode) else "c"
                rules.append(DeviceRule(kind, str(os.major(node.st_rdev)), str(os.minor(node.st_rdev))))
    return tuple(dict.fromkeys(rules))


def restrict_v1(group: Path, rules: Sequence[DeviceRule]) -> None:
    """Allow only `rules` in a cgroup of the `devices` hierarchy. Raises OSError."""
    (group / "devices.deny").write_text("a")
    for rule in rules:
        with suppress(PermissionError):  # the daemon's own container may not use the device either
            (group / "devices.allow").write_text(str(rule))


def restrict_v2(group: Path, rules: Sequence[DeviceRule]) -> None:
    """Attach a program to a cgroup that allows only `rules`. It lasts as long as the cgroup. Raises OSError."""
    code = b"".join(_program(rules))
    buffer, no_license = ctypes.create_string_buffer(code), ctypes.create_string_buffer(1)
    program = _bpf(_PROG_LOAD, "IIQQ", _PROG_TYPE_CGROUP_DEVICE, len(code) // 8, *map(ctypes.addressof, (buffer, no_license)))
    with ExitStack() as descriptors:
        descriptors.callback(os.close, program)
        descriptors.callback(os.close, directory := os.open(group, os.O_RDONLY | os.O_DIRECTORY))
        _bpf(_PROG_ATTACH, "IIII", directory, program, _CGROUP_DEVICE, _ALLOW_MULTI)


def _program(rules: Sequence[DeviceRule]) -> Iterator[bytes]:
    """Yield BPF instructions that return 1 if a rule covers the request. Registers 2 to 4 hold its bits and its two numbers."""
    for field in range(3):
        yield _instruction(_LOAD, 2 + field, source=1, offset=4 * field)
    for rule in rules:
        others = sum(bit for letter, bit in _REQUEST_BITS.items() if letter not in rule.kind + rule.access)
        numbers = ((3, rule.major), (4, rule.minor))
        tests = [(_JUMP_IF_DIFFERENT, register, min(int(text), 2**31 - 1)) for register, text in numbers if text != "*"]
        tests.append((_JUMP_IF_ANY_BIT, 2, others))
        for done, (operation, register, value) in enumerate(tests):
            yield _instruction(operation, register, offset=len(tests) - done + 1, value=value)  # to the next rule
        yield _instruction(_MOVE, 0, value=1) + _instruction(_EXIT, 0)
    yield _instruction(_MOVE, 0) + _instruction(_EXIT, 0)


def _instruction(operation: int, register: int, *, source: int = 0, offset: int = 0, value: int = 0) -> bytes:
    return struct.pack("<BBhi", operation, register | source << 4, offset, value)


def _bpf(command: int, layout: str, *fields: int) -> int:
    if (number := _BPF_SYSCALLS.get(os.uname().machine)) is None:
        raise OSError(errno.ENOSYS, "bpf(2) is not known on this architecture")
    attributes = ctypes.create_string_buffer(struct.pack(f"={layout}", *fields))
    return syscall(number, command, ctypes.addressof(attributes), len(attributes) - 1)
