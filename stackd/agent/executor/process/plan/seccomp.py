"""Compilation of Docker's default seccomp profile into a BPF filter for a given set of capabilities.

`docker-seccomp.json` is the unmodified profile of moby 20.10.24 (Apache-2.0, see NOTICE). `_current_rules` brings it up to
Docker 29. libseccomp, which every systemd host has, compiles it once per capability set. The launcher only loads the result.
"""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import msgspec

from stackd.base.errors import TaskFault
from stackd.util.pinned_code import read_installed
from stackd.util.syscalls import memfd_create

_PROFILE = Path(__file__).with_name("docker-seccomp.json")

_BLOCKED_SYSCALLS = frozenset({"io_uring_enter", "io_uring_register", "io_uring_setup"})
"""System calls that Docker has blocked since version 25, because io_uring enabled many container escapes."""

_SOCKET_FAMILIES = sorted(set(range(46)) - {38, 40})
"""The families up to AF_MCTP, without AF_ALG (CVE-2026-31431) and AF_VSOCK, which no network namespace confines. Each is
compared for equality, because the kernel ignores the upper half of the argument and seccomp doesn't.
"""

_NEWER_SYSCALLS = {
    "": "cachestat fchmodat2 futex_requeue futex_wait futex_wake getxattrat listmount listxattrat map_shadow_stack mseal"
    " name_to_handle_at pkey_alloc pkey_free pkey_mprotect process_vm_readv process_vm_writev removexattrat setxattrat"
    " statmount uretprobe",
    "CAP_BPF": "bpf",
    "CAP_PERFMON": "perf_event_open",
    "CAP_SYS_ADMIN": "lsm_get_self_attr lsm_list_modules lsm_set_self_attr",
    "CAP_SYS_NICE": "set_mempolicy_home_node",
    "CAP_SYS_TIME": "clock_settime64",
}
"""System calls that Docker has allowed since 20.10, by the capability that they need."""

_ALLOW, _ERRNO = 0x7FFF0000, 0x00050000
_EPERM, _ENOSYS = 1, 38

_OPERATIONS = ("", "NE", "LT", "LE", "EQ", "GE", "GT", "MASKED_EQ")
_COMPAT_ARCHITECTURES = {"x86_64": (b"x86", b"x32"), "aarch64": (b"arm",)}
"""Additional architectures whose binaries each machine type can run, by libseccomp name."""

_GO_NAMES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm"}


class _Argument(msgspec.Struct, frozen=True, rename="camel"):
    index: int
    op: str
    value: int
    value_two: int = 0


class _Condition(msgspec.Struct, frozen=True, rename="camel"):
    caps: frozenset[str] = frozenset()
    arches: frozenset[str] = frozenset()
    min_kernel: str = "0.0"


class _Rule(msgspec.Struct, frozen=True, rename="camel"):
    names: tuple[str, ...]
    action: str
    errno_ret: int | None = None
    args: tuple[_Argument, ...] | None = None
    includes: _Condition = _Condition()
    excludes: _Condition = _Condition()

    def applies(self, capabilities: frozenset[str], architecture: str, kernel: tuple[int, ...]) -> bool:
        return (
            self.includes.caps <= capabilities
            and not self.excludes.caps & capabilities
            and (not self.includes.arches or architecture in self.includes.arches)
            and architecture not in self.excludes.arches
            and kernel >= tuple(map(int, self.includes.min_kernel.split(".")))
        )

    @property
    def return_value(self) -> int:
        """Return the rule's action as a seccomp return value."""
        return _ALLOW if self.action == "SCMP_ACT_ALLOW" else _ERRNO | (self.errno_ret or _EPERM)


class _Profile(msgspec.Struct):
    syscalls: tuple[_Rule, ...]


class _Comparison(ctypes.Structure):
    """`struct scmp_arg_cmp` from seccomp.h."""

    _fields_ = (("arg", ctypes.c_uint), ("op", ctypes.c_int), ("a", ctypes.c_uint64), ("b", ctypes.c_uint64))


@cache
def compile_seccomp_filter(capabilities: frozenset[str]) -> bytes:
    """Return the seccomp BPF filter for tasks with the given capabilities, such as `NET_RAW`.

    Raises TaskFault("agent.process.seccomp") if the host cannot compile it.
    """
    machine = os.uname()
    kernel = tuple(int(part) for part in machine.release.split("-")[0].split(".")[:2])
    names = frozenset(f"CAP_{name}" for name in capabilities)
    architecture = _GO_NAMES.get(machine.machine, machine.machine)
    library = _library()
    context = library.seccomp_init(_ERRNO | _EPERM)
    try:
        for other in _COMPAT_ARCHITECTURES.get(machine.machine, ()):
            _check(library.seccomp_arch_add(context, library.seccomp_arch_resolve_name(other)))
        newest = 0
        for rule in _current_rules():
            for name in rule.names:
                number = library.seccomp_syscall_resolve_name(name.encode())
                newest = max(newest, number)
                if rule.applies(names, architecture, kernel) and name not in _BLOCKED_SYSCALLS and number != -1:
                    _add(library, context, rule, number)
        return b"".join(_enosys_stub(library.seccomp_arch_native(), newest)) + _exported(library, context)
    finally:
        library.seccomp_release(context)


def _current_rules() -> Iterator[_Rule]:
    for rule in msgspec.json.decode(read_installed(_PROFILE), type=_Profile).syscalls:
        yield msgspec.structs.replace(rule, names=tuple(name for name in rule.names if name != "socket"))
    for family in _SOCKET_FAMILIES:
        yield _Rule(("socket",), "SCMP_ACT_ALLOW", args=(_Argument(0, "SCMP_CMP_EQ", family),))
    for capability, names in _NEWER_SYSCALLS.items():
        yield _Rule(tuple(names.split()), "SCMP_ACT_ALLOW", includes=_Condition(caps=frozenset(capability.split())))


def _library() -> Any:
    try:
        library = ctypes.CDLL("libseccomp.so.2")
    except OSError as error:
        hint = "install libseccomp (Debian: libseccomp2), or set `security_opt: [seccomp=unconfined]`"
        raise TaskFault(
            "agent.process.seccomp", "cannot apply the seccomp profile: libseccomp is not installed", hint=hint
        ) from error
    library.seccomp_init.restype = ctypes.c_void_p
    library.seccomp_arch_native.restype = library.seccomp_arch_resolve_name.restype = ctypes.c_uint32
    library.seccomp_arch_add.argtypes = [ctypes.c_void_p, ctypes.c_uint32]
    library.seccomp_rule_add_array.argtypes = [ctypes.c_void_p, ctypes.c_uint32, ctypes.c_int, ctypes.c_uint, ctypes.c_void_p]
    library.seccomp_export_bpf.argtypes = [ctypes.c_void_p, ctypes.c_int]
    library.seccomp_release.argtypes = [ctypes.c_void_p]
    return library


def _add(library: Any, context: int, rule: _Rule, number: int) -> None:
    if rule.return_value == _ERRNO | _EPERM:
        return  # this is already the default action
    compared = [
        _Comparison(one.index, _OPERATIONS.index(one.op.removeprefix("SCMP_CMP_")), one.value, one.value_two)
        for one in rule.args or ()
    ]
    table = (_Comparison * len(compared))(*compared)
    _check(library.seccomp_rule_add_array(context, rule.return_value, number, len(table), table))


def _exported(library: Any, context: int) -> bytes:
    descriptor = memfd_create("seccomp")
    try:
        _check(library.seccomp_export_bpf(context, descriptor))
        return os.pread(descriptor, 1 << 20, 0)
    finally:
        os.close(descriptor)


def _enosys_stub(native: int, newest: int) -> Iterator[bytes]:
    """Yield BPF instructions that return ENOSYS for system calls newer than the profile, as runc does.

    Programs fall back to an older system call on ENOSYS, but fail on EPERM.
    """
    load, equal, greater, back = 0x20, 0x15, 0x25, 0x06
    yield struct.pack("=HBBI", load, 0, 0, 4)  # the architecture
    yield struct.pack("=HBBI", equal, 0, 3, native)
    yield struct.pack("=HBBI", load, 0, 0, 0)  # the system call number
    yield struct.pack("=HBBI", greater, 0, 1, newest)
    yield struct.pack("=HBBI", back, 0, 0, _ERRNO | _ENOSYS)


def _check(code: int) -> None:
    if code < 0:
        raise TaskFault("agent.process.seccomp", f"cannot compile the seccomp profile: {os.strerror(-code)}")
