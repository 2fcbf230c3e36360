"""Compares what `stackd config` and the real `docker-compose config` make of a Compose file.

Both print the long syntax, but spell some values differently. `comparable` reduces a service to one spelling. Keys without a
rule are compared as they are, so a new difference shows up.
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from stackd.gitops.trees.directory import DirectoryFiles
from stackd.spec.env.interpolate import escaped
from stackd.spec.load import load_document
from stackd.spec.load_context import COMPOSE_FORMAT, LoadContext
from stackd.spec.read.container import CDI_DEVICE
from stackd.spec.render import render
from stackd.spec.syntax import shorthand
from tests.support.stack_files.official_client import differences

HOME = "/home/ann"

NOT_COMPARED = {
    "build": "stackd prints only the keys that it uses",
    "env_file": "the variables are compared under environment",
    "label_file": "the labels are compared under labels",
    "mem_swappiness": "has no effect",
}


def compose_differences(file: Path) -> list[str] | None:
    """Return the differences between the services that stackd and Compose read from `file`, or None if Compose rejects it.
    Raises SpecErrors if only stackd does.
    """
    command = ["docker-compose", "--project-name", "s", "--file", str(file), "config", "--format", "json"]
    environment = {"PATH": os.environ["PATH"], "HOME": HOME}
    done = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if done.returncode:
        return None
    files = DirectoryFiles(file.parent, confined=False)
    loaded = load_document(file.read_bytes(), LoadContext(file.name, "s", files, environment, env_file_format=COMPOSE_FORMAT))
    loaded.problems.raise_form_errors()
    ours, theirs = escaped(render(loaded.written, files.directory, environment)), json.loads(done.stdout)
    return differences(*({name: comparable(one) for name, one in side["services"].items()} for side in (ours, theirs)))


def comparable(service: Mapping[str, Any]) -> Any:
    found = {
        key: _RULES.get(key, _same)(value) for key, value in service.items() if value is not None and key not in NOT_COMPARED
    }
    found.setdefault("networks", {} if "network_mode" in service else {"default": True})
    # Compose lists these services under depends_on; stackd doesn't.
    implied = [link.partition(":")[0] for key in ("links", "volumes_from") for link in service.get(key, ())]
    implied += [service.get(key, "").removeprefix("service:") for key in ("network_mode", "pid", "ipc")]
    found["depends_on"] = {name: condition for name, condition in found.get("depends_on", {}).items() if name not in implied}
    return _plain({key: value for key, value in found.items() if not key.startswith("x-")})


def _same(value: Any) -> Any:
    return value


def _plain(value: Any) -> Any:
    """Drop empty values, and write scalars as text, because one side prints `0.5` where the other prints `"0.5"`."""
    if isinstance(value, dict):
        parts = {key: _plain(item) for key, item in value.items()}
        return {key: item for key, item in parts.items() if item not in (None, False, {}, [])}
    if isinstance(value, list):
        return [_plain(item) for item in value]
    if value is None or isinstance(value, bool):
        return value
    text = str(value)
    return text.rstrip("0").rstrip(".") if text.replace(".", "", 1).isdecimal() and "." in text else text


def _sorted(items: Any) -> list[Any]:
    return sorted(map(_plain, items), key=lambda item: json.dumps(item, sort_keys=True))


def _files(folder: str) -> Callable[[Any], Any]:
    def target(one: Mapping[str, Any]) -> str:
        return os.path.join(folder, one.get("target") or one["source"])

    def mode(one: Mapping[str, Any]) -> Any:
        return int(one["mode"], 8) if isinstance(one.get("mode"), str) else one.get("mode")

    return lambda references: _sorted({**one, "target": target(one), "mode": mode(one)} for one in references)


def _mount(mount: Mapping[str, Any]) -> dict[str, Any]:
    bind = {"propagation": mount.get("bind", {}).get("propagation")}  # not the SELinux options, which have no effect
    paths = {key: os.path.normpath(mount[key]) for key in ("source", "target") if mount.get(key)}
    return {**mount, **paths, "bind": bind}


def _device(device: Any) -> Any:
    if isinstance(device, str) and CDI_DEVICE.fullmatch(device):
        return {"source": device, "target": device, "permissions": "rwm"}
    parsed = shorthand.device(device) if isinstance(device, str) else None
    return {"source": parsed.source, "target": parsed.target, "permissions": parsed.permissions} if parsed else device


def _conditions(dependencies: Any) -> dict[str, str]:
    if isinstance(dependencies, list):
        return dict.fromkeys(dependencies, "service_started")
    return {name: (one or {}).get("condition", "service_started") for name, one in dependencies.items()}


_RULES: Mapping[str, Callable[[Any], Any]] = {
    "blkio_config": lambda config: json.loads(json.dumps(config).lower()),  # Compose prints some keys in Go's spelling
    "configs": _files("/"),
    "depends_on": _conditions,
    "devices": lambda devices: _sorted(map(_device, devices)),
    "entrypoint": lambda words: [] if words == [""] else words,
    "environment": lambda variables: {name: f"={value}" for name, value in variables.items() if value is not None},
    "extra_hosts": lambda hosts: sorted(host.replace("=", ":", 1) for host in hosts),
    "networks": lambda networks: {name: _plain(one) or True for name, one in networks.items()},
    "ports": lambda ports: _sorted({"mode": "ingress", "protocol": "tcp", **port} for port in ports),
    "secrets": _files("/run/secrets"),
    "shm_size": lambda size: shorthand.byte_size(str(size)),
    "volumes": lambda mounts: _sorted(map(_mount, mounts)),
}
