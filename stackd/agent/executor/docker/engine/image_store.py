"""Tells Docker's two image stores apart, and finds the directory of the containerd store."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

_CONTAINERD_STORE = ["driver-type", "io.containerd.snapshotter.v1"]

_SYSTEM_CONFIG = Path("/etc/containerd/config.toml")
_SYSTEM_ROOT = "/var/lib/containerd"
_SYSTEM_ADDRESS = "/run/containerd/containerd.sock"


def uses_containerd_store(info: Mapping[str, Any]) -> bool:
    return _CONTAINERD_STORE in (info.get("DriverStatus") or ())


def find_image_root(info: Mapping[str, Any], config: Path = _SYSTEM_CONFIG) -> str:
    """Return the directory with the images and container layers of a local engine, given its `GET /info`.

    containerd is either dockerd's child, with its files in the data root, or a service with a directory of its own.
    """
    data_root: str = info.get("DockerRootDir", "")
    if not uses_containerd_store(info):
        return data_root
    own_root = f"{data_root}/containerd/daemon"
    address = (info.get("Containerd") or {}).get("Address")  # reported since Docker 27
    if address != _SYSTEM_ADDRESS and os.path.isdir(own_root):
        return own_root
    system_root = _configured_root(config)
    return system_root if os.path.isdir(system_root) else data_root


def _configured_root(config: Path) -> str:
    import tomllib  # lazy: the classic store never needs it

    try:
        return str(tomllib.loads(config.read_text()).get("root") or _SYSTEM_ROOT)
    except OSError, ValueError:  # containerd needs no such file, and doesn't start with an invalid one
        return _SYSTEM_ROOT
