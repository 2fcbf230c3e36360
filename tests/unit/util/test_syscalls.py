"""The system calls that some Python builds omit."""

from __future__ import annotations

import os
import select
import signal
import subprocess

import pytest

from stackd.util.syscalls import memfd_create, pidfd_open, pidfd_send_signal


def test_memfd_holds_data_and_is_closed_on_exec() -> None:
    with open(memfd_create("test"), "w+b", buffering=0) as file:
        file.write(b"key")
        assert os.pread(file.fileno(), 10, 0) == b"key"
        assert not os.get_inheritable(file.fileno())


def test_pidfd_signals_a_process_and_reports_its_exit() -> None:
    with subprocess.Popen(["sleep", "60"]) as process, open(pidfd_open(process.pid), "rb") as pidfd:
        pidfd_send_signal(pidfd.fileno(), signal.SIGTERM)
        assert select.select([pidfd], [], [], 30)[0] == [pidfd]
        assert process.wait() == -signal.SIGTERM
        with pytest.raises(ProcessLookupError):
            pidfd_send_signal(pidfd.fileno(), signal.SIGTERM)
