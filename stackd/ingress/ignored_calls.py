"""A seccomp filter that turns two system calls of HAProxy into no-ops. HAProxy has no option against either.

- It sets SO_LINGER to 0 before it closes an idle connection. The resulting reset makes many servers log an error.
- It clears O_APPEND on the access log, and would then keep writing at its old position after a rotation.
"""

from __future__ import annotations

import ctypes
import fcntl
import logging
import os
import platform
import socket
import struct
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor

log = logging.getLogger(__name__)


_SYSTEM_CALLS = {"x86_64": (0xC000003E, 54, 72), "aarch64": (0xC00000B7, 208, 25)}
"""The audit architecture and the numbers of setsockopt(2) and fcntl(2), by machine."""

_PR_SET_SECCOMP, _SECCOMP_MODE_FILTER = 22, 2
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_NUMBER, _ARCHITECTURE, _FIRST_ARGUMENT, _SECOND_ARGUMENT, _THIRD_ARGUMENT = 0, 4, 16, 24, 32
_SUCCEED_WITHOUT_EFFECT, _ALLOW = 0x00050000, 0x7FFF0000


def with_ignored_calls[T](spawn: Callable[[], T], access_log: int) -> T:
    """Call `spawn` under the filter, which its processes inherit. `access_log` is a file descriptor. The filter is installed in
    a temporary thread, so that it doesn't affect the daemon.
    """

    def run() -> T:
        try:
            _install_filter(access_log)
        except OSError as error:
            log.warning(
                "the ingress proxy will reset idle connections to tasks, and garble a rotated access log: error=%s", error
            )
        return spawn()

    with ThreadPoolExecutor(1, "spawn-proxy") as thread:
        return thread.submit(run).result()


def _ignore_call(conditions: Mapping[int, int]) -> list[tuple[int, int, int, int]]:
    """Return the instructions that ignore a call with these values at these offsets, and go on after any other call."""
    program = []
    for index, (offset, value) in enumerate(conditions.items()):
        to_end = 2 * (len(conditions) - index) - 1
        program += [(_LOAD, 0, 0, offset), (_JUMP_IF_EQUAL, 0, to_end, value)]
    return [*program, (_RETURN, 0, 0, _SUCCEED_WITHOUT_EFFECT)]


def _install_filter(access_log: int) -> None:
    if platform.machine() not in _SYSTEM_CALLS:
        raise OSError(f"no seccomp filter for {platform.machine()}")
    architecture, setsockopt_number, fcntl_number = _SYSTEM_CALLS[platform.machine()]
    set_linger = {_NUMBER: setsockopt_number, _SECOND_ARGUMENT: socket.SOL_SOCKET, _THIRD_ARGUMENT: socket.SO_LINGER}
    set_log_flags = {_NUMBER: fcntl_number, _FIRST_ARGUMENT: access_log, _SECOND_ARGUMENT: fcntl.F_SETFL}
    program = [
        *_ignore_call({_ARCHITECTURE: architecture, **set_linger}),
        *_ignore_call({_ARCHITECTURE: architecture, **set_log_flags}),
        (_RETURN, 0, 0, _ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in program))
    header = struct.pack("HP", len(program), ctypes.addressof(code))
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_SECCOMP, ctypes.c_ulong(_SECCOMP_MODE_FILTER), header, 0, 0):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
