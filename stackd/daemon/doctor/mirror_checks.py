"""The checks of `stackd doctor` for mirrored volumes. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.daemon.doctor.facts import HostFacts
from stackd.daemon.doctor.finding import Finding, Level

_NAME = "mirrors"


def check_mirrors(facts: HostFacts) -> Iterator[Finding]:
    """Report whether the host can hold copies of mirrors. Most hosts need not, so an obstacle counts only if it has some."""
    mirrors = facts.mirrors
    if mirrors is None:
        return
    if mirrors.obstacle:
        message = f"this host can't hold mirrored volumes, because {mirrors.obstacle}"
        if mirrors.has_copies:
            yield Finding(name=_NAME, level=Level.PROBLEM, message=message, remedy=mirrors.hint)
        else:
            yield Finding(name=_NAME, level=Level.OK, message=message)
    elif mirrors.has_copies and mirrors.kernel_without_drbd:
        kernel = mirrors.kernel_without_drbd
        yield Finding(
            name=_NAME,
            level=Level.WARNING,
            message=f"the kernel {kernel} has no DRBD 8.4, so this host's mirrored volumes won't work once it boots that",
            remedy=f"install its modules, on Ubuntu with `apt-get install linux-modules-extra-{kernel}`, or remove that kernel",
        )
    else:
        yield Finding(name=_NAME, level=Level.OK, message="this host can hold mirrored volumes, with the kernel's DRBD 8.4")
    for directory in mirrors.left_over:
        yield Finding(
            name=_NAME,
            level=Level.WARNING,
            message=f"{directory} has a copy of a mirror from a cluster that this node has left",
            remedy=f"read it with `mount -o loop {directory}/data /mnt`, or delete it with `rm -r {directory}`",
        )
