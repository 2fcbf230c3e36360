#!/usr/bin/env python3
"""A fake `systemctl` for hosts without systemd. It implements `--user start`, `restart` and `disable --now`.

It parses ExecStart and EnvironmentFile as in `man systemd.service`. Like systemd, it starts the daemon in the user's home
directory without the caller's environment.
"""

import contextlib
import os
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

HOME = Path(os.environ["HOME"])
PID = HOME / "service.pid"


def settings() -> dict[str, str]:
    lines = (HOME / ".config/systemd/user/stackd.service").read_text().splitlines()
    return dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))


def start() -> None:
    unit = settings()
    environment = {"HOME": str(HOME), "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
    options = Path(unit["EnvironmentFile"].removeprefix("-").replace("%E", f"{HOME}/.config"))
    if options.exists():
        environment |= dict(word.split("=", 1) for word in shlex.split(options.read_text(), comments=True))
    words = shlex.split(unit["ExecStart"].replace("$STACKD_OPTIONS", environment.get("STACKD_OPTIONS", "")))
    with (HOME / "journal").open("ab") as journal:
        service = subprocess.Popen(words, cwd=HOME, env=environment, stdout=journal, stderr=journal, start_new_session=True)
    PID.write_text(str(service.pid))


def stop() -> None:
    if PID.exists():
        pid = int(PID.read_text())
        PID.unlink()
        with contextlib.suppress(ProcessLookupError, FileNotFoundError):  # the process has exited
            os.kill(pid, getattr(signal, settings()["KillSignal"]))
            while Path(f"/proc/{pid}/stat").read_text().split()[2] != "Z":
                time.sleep(0.02)


words = [word for word in sys.argv[1:] if word != "--user"]
if words[0] == "is-active":
    sys.exit(0 if PID.exists() else 3)
if words[0] == "restart" or words[:2] == ["disable", "--now"]:
    stop()
if words[0] == "restart" or (words[0] == "start" and not PID.exists()):
    start()
