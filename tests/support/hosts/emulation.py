"""Runs arm64 programs in a Debian tree with QEMU's user mode. Their system calls go to this machine's kernel."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.hosts.debian_tree import DebianTree

_REGISTER = "cat /usr/share/qemu/binfmt.d/qemu-aarch64.conf >/mnt/register"


@contextmanager
def emulating_arm64(tree: DebianTree) -> Iterator[DebianTree]:
    """Provide a Debian 13 tree that has `qemu-user` as one that can also run arm64 programs.

    The emulator is registered in a user namespace, so the rest of this machine never sees it, even if the test is killed.
    """
    hold = ["unshare", "--user", "--mount", "sh", "-c", "echo; exec cat"]
    with subprocess.Popen(hold, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline(), "cannot create a user namespace"
        for name in ("uid_map", "gid_map"):
            Path(f"/proc/{holder.pid}/{name}").write_text("0 0 65536\n")
        enter = ("nsenter", f"--target={holder.pid}", "--user", "--mount")
        subprocess.run([*enter, "mount", "-t", "binfmt_misc", "none", tree.root / "mnt"], check=True)
        emulating = DebianTree(tree.root, enter)
        emulating.run(_REGISTER)
        yield emulating
