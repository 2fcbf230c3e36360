"""libnftables in a process with thousands of open files."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from stackd.net.kernel.low_fds import KEPT

pytestmark = pytest.mark.needs("root", "net")

SCRIPT = """
import os, resource, time
from stackd.net.kernel.nftables import open_nft
from stackd.net.kernel import nftables
resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
first = open_nft()
others = [os.open("/dev/null", os.O_RDONLY) for _ in range(1500)]
opened = [open_nft() for _ in range(int(os.environ["KEPT"]))]
first.run("add table inet a")
opened[-1].run("add table inet b")
beyond = open_nft()
print(type(opened[-1]).__name__, type(beyond).__name__, *sorted(beyond.run("list tables").split()))
opened.pop().close()
until = time.monotonic() + 20
while type(open_nft()).__name__ != "_Library":  # it is closed in the background
    assert time.monotonic() < until
    time.sleep(0.01)
"""


def test_libnftables_works_in_a_process_with_over_1024_open_descriptors() -> None:
    """Without reserved low descriptors, libnftables aborts the process."""
    command = ["unshare", "--net", sys.executable, "-c", SCRIPT]
    done = subprocess.run(command, capture_output=True, text=True, check=False, env={**os.environ, "KEPT": str(KEPT)})
    assert (done.returncode, done.stdout) == (0, "_Library _Command a b inet inet table table\n"), done.stderr


AFTER_CLOSING_FILES = """
import os, resource, threading
from stackd.net.kernel.nftables import open_nft
resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
files = [os.open("/dev/null", os.O_RDONLY) for _ in range(5)]
open_nft().close()
for thread in threading.enumerate()[1:]:
    thread.join()
for number in files:
    os.close(number)
print(type(open_nft()).__name__)
"""


def test_libnftables_is_used_when_descriptors_below_the_reserved_ones_are_free() -> None:
    """The fallback would start an `nft` process for every change."""
    done = subprocess.run([sys.executable, "-c", AFTER_CLOSING_FILES], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "_Library\n"), done.stderr
