"""Rejects an image for another CPU while its task is prepared. Docker only warns, and the program then fails to start."""

from __future__ import annotations

from pathlib import Path

from stackd.images.model import Platform, parse_platform, platform_mismatch

BINFMT_HANDLERS = Path("/proc/sys/fs/binfmt_misc")
_NARROWER = {"amd64": "386", "arm64": "arm"}
"""The 32-bit architecture whose programs each 64-bit one can run."""

_EMULATORS = {"amd64": ("qemu-x86_64", "rosetta"), "arm64": ("qemu-aarch64",), "386": ("qemu-i386",)}


def check_image_platform(name: str, image: Platform, machine: str, handlers: Path = BINFMT_HANDLERS) -> None:
    """Raise StackdError("image.platform") unless a `machine` (`uname -m`) runs the image, natively or with an emulator."""
    node, wanted = parse_platform("", machine), parse_platform(str(image), machine).architecture
    if wanted in (node.architecture, _NARROWER.get(node.architecture)):
        return
    if not any((handlers / one).exists() for one in _EMULATORS.get(wanted, (f"qemu-{wanted}",))):
        raise platform_mismatch(name, image, node)
