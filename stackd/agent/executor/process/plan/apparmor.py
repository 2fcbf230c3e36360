"""The AppArmor profile of tasks that run an image without Docker. It forbids what Docker's `docker-default` forbids.

A profile also keeps the host's own profiles from attaching to programs of the image that have the same path.
"""

from __future__ import annotations

import logging
import os
import subprocess
from functools import cache
from pathlib import Path

from stackd.base.errors import Retry, TaskFault
from stackd.net.kernel.programs import find_program
from stackd.spec.stack import ContainerSpec

log = logging.getLogger(__name__)

PROFILE_NAME = "stackd-default"
NO_PARSER = "apparmor_parser is not installed"

PROFILE = f"""\
profile {PROFILE_NAME} flags=(attach_disconnected,mediate_deleted) {{
  file,
  network,
  deny network alg,
  deny network vsock,
  unix,
  capability,
  umount,
  deny mount,

  signal (receive) peer=unconfined,
  signal (send,receive) peer={PROFILE_NAME},
  ptrace (trace,tracedby,read,readby) peer={PROFILE_NAME},
  ptrace (tracedby,readby) peer=unconfined,

  deny /proc/* w,
  deny /proc/{{acpi,asound,bus,driver,fs,irq,scsi,sysvipc,tty}}/** w,
  deny /proc/sys/[^k]** w,
  deny /proc/sys/kernel/{{?,??,[^s]**,s[^h]**,sh[^m]**}} w,
  deny /proc/{{kcore,sysrq-trigger}} rwklx,

  deny /sys/{{[^f]*,f[^s]*}}/** wklx,
  deny /sys/fs/{{[^c]*,c[^g]*,cg[^r]*}}/** wklx,
  deny /sys/{{firmware,kernel/security,devices/virtual/powercap}}/** rwklx,
}}
"""
"""The text of the default AppArmor profile.

Under /proc/sys only `kernel/shm*` stays writable, and under /sys only the cgroups. Since Linux 6.17, `network` alone may not
cover Unix sockets. The two socket families are denied here too, because seccomp can't see the arguments of socketcall(2).
"""

_ABI = Path("/etc/apparmor.d/abi/3.0")
"""The AppArmor feature ABI that the profile declares; AppArmor 2 has no ABIs.

Without the declaration, a newer kernel denies the operations that it has since learned to restrict, such as message queues.
"""

_ENABLED = Path("/sys/module/apparmor/parameters/enabled")
_POLICY = Path("/sys/kernel/security/apparmor/.replace")
_LOADED = Path("/sys/kernel/security/apparmor/profiles")
_PARSER_SECONDS = 30.0


def profile_of(container: ContainerSpec) -> str:
    """Return the AppArmor profile for a task with an image, loading the default profile if necessary, or "" for none.

    As in Docker, `security_opt` is ignored on a host without AppArmor. Raises TaskFault if the profile cannot be loaded.
    """
    options = (option.replace(":", "=", 1).partition("=") for option in container.security_options)
    named = [value for name, _, value in options if name == "apparmor"]
    name = named[-1] if named else "unconfined" if container.privileged else PROFILE_NAME
    if name == "unconfined" or not _is_enabled():
        return ""
    if name not in (PROFILE_NAME, "docker-default"):
        return name
    if obstacle := profile_obstacle():
        _warn_once(obstacle)
        return ""
    if not _is_default_profile_loaded():  # `aa-remove-unknown` and `aa-teardown` unload it
        _load_default_profile.cache_clear()
    _load_default_profile()
    return PROFILE_NAME


def profile_obstacle() -> str:
    """Return the reason why containers get no AppArmor profile although the kernel supports AppArmor.

    Return "" if they get one, or if the kernel has no AppArmor.
    """
    if not _is_enabled():
        return ""
    if find_program("apparmor_parser") is None:
        return NO_PARSER
    return "" if os.access(_POLICY, os.W_OK) else f"{_POLICY} is not writable"


def _is_enabled() -> bool:
    try:
        return _ENABLED.read_text().startswith("Y")
    except OSError:
        return False


def _is_default_profile_loaded() -> bool:
    try:
        return any(line.startswith(f"{PROFILE_NAME} (".encode()) for line in _LOADED.read_bytes().splitlines())
    except OSError:
        return False


@cache
def _warn_once(obstacle: str) -> None:
    log.warning("containers run without an AppArmor profile: reason=%s", obstacle)


@cache
def _load_default_profile() -> None:
    """Load the default profile into the kernel, replacing one that an earlier daemon has loaded."""
    command = [find_program("apparmor_parser") or "apparmor_parser", "--replace", "--skip-cache"]
    profile = f"abi <abi/{_ABI.name}>,\n{PROFILE}" if _ABI.exists() else PROFILE
    try:
        subprocess.run(command, input=profile, capture_output=True, text=True, timeout=_PARSER_SECONDS, check=True)
    except (OSError, subprocess.SubprocessError) as error:
        reason = error.stderr.strip() if isinstance(error, subprocess.CalledProcessError) else str(error)
        raise TaskFault(
            "agent.process.apparmor",
            f"cannot load the AppArmor profile {PROFILE_NAME}: {reason}",
            hint="repair AppArmor on the node, or set `security_opt: [apparmor=unconfined]`",
            retry=Retry.LATER,
        ) from error
