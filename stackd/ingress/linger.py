"""Makes HAProxy close its connections to tasks with FIN instead of RST.

HAProxy sets SO_LINGER to 0 before it closes an idle connection, and has no option against that. The resulting reset makes many
servers log an error for each connection. A seccomp filter turns that one call into a no-op.
"""

from __future__ import annotations

import ctypes
import logging
import os
import platform
import socket
import struct
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

log = logging.getLogger(__name__)

T = TypeVar("T")

_SETSOCKOPT = {"x86_64": (0xC000003E, 54), "aarch64": (0xC00000B7, 208)}
"""The audit architecture and the number of setsockopt(2), by machine."""

_PR_SET_SECCOMP, _SECCOMP_MODE_FILTER = 22, 2
_LOAD, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_NUMBER, _ARCHITECTURE, _SECOND_ARGUMENT, _THIRD_ARGUMENT = 0, 4, 24, 32
_SUCCEED_WITHOUT_EFFECT, _ALLOW = 0x00050000, 0x7FFF0000


def without_linger(spawn: Callable[[], T]) -> T:
    """Call `spawn` under a seccomp filter that stops the processes it starts from setting SO_LINGER. The filter is installed in
    a temporary thread, so that it doesn't affect the daemon.
    """

    def run() -> T:
        try:
            _install_filter()
        except OSError as error:
            log.warning("the ingress proxy will reset idle connections to tasks: error=%s", error)
        return spawn()

    with ThreadPoolExecutor(1, "spawn-proxy") as thread:
        return thread.submit(run).result()


def _install_filter() -> None:
    if platform.machine() not in _SETSOCKOPT:
        raise OSError(f"no seccomp filter for {platform.machine()}")
    architecture, number = _SETSOCKOPT[platform.machine()]
    conditions = (
        (_ARCHITECTURE, architecture),
        (_NUMBER, number),
        (_SECOND_ARGUMENT, socket.SOL_SOCKET),
        (_THIRD_ARGUMENT, socket.SO_LINGER),
    )
    program = []
    for index, (offset, value) in enumerate(conditions):
        to_allow = 2 * (len(conditions) - index) - 1
        program += [(_LOAD, 0, 0, offset), (_JUMP_IF_EQUAL, 0, to_allow, value)]
    program += [(_RETURN, 0, 0, _SUCCEED_WITHOUT_EFFECT), (_RETURN, 0, 0, _ALLOW)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in program))
    header = struct.pack("HP", len(program), ctypes.addressof(code))
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_SECCOMP, ctypes.c_ulong(_SECCOMP_MODE_FILTER), header, 0, 0):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
