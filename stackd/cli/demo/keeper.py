"""A process that runs the demo's node until its own stdin closes, and then removes the node's tasks and the workspace.

The kernel closes that pipe however the demo ends, so even SIGKILL leaves nothing behind. The arguments are the workspace and
the options of `stackd up`. The exit code is 0 if everything was removed.
"""

from __future__ import annotations

import select
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from stackd.api.transport.paths import socket_path

STACKD = (sys.executable, "-P", "-m", "stackd.cli")
DATA_DIR = "node"
STOP_SECONDS = 60.0

_POLL_INTERVAL_SECONDS = 0.2


def keep(workspace: Path, options: Sequence[str]) -> None:
    """Run the node, and clean up. If its tasks can't be removed, the workspace stays for another `stackd down`."""
    signal.signal(signal.SIGTERM, lambda *_: None)  # a logout signals every process; the node would inherit SIG_IGN
    data_dir = workspace / DATA_DIR
    node = subprocess.Popen([*STACKD, "up", "--data-dir", data_dir, *options], stdin=subprocess.DEVNULL)
    while node.poll() is None and not select.select([sys.stdin], [], [], _POLL_INTERVAL_SECONDS)[0]:
        pass
    _take_down(node, data_dir)
    shutil.rmtree(workspace)


def _take_down(node: subprocess.Popen[bytes], data_dir: Path) -> None:
    """Run `stackd down`. A daemon that doesn't respond is killed first."""
    down = [*STACKD, "down", "--data-dir", str(data_dir)]
    if socket_path(data_dir).exists():
        with suppress(subprocess.SubprocessError):
            subprocess.run(down, timeout=STOP_SECONDS, check=True)
            node.wait(STOP_SECONDS)
            return
    node.kill()
    node.wait()
    if data_dir.exists():
        subprocess.run(down, timeout=STOP_SECONDS, check=True)


if __name__ == "__main__":
    keep(Path(sys.argv[1]), sys.argv[2:])
