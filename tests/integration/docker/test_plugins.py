"""Docker's managed plugins, which `docker info` doesn't list."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from stackd.spec.stack import Mount, MountType
from tests.support.builders.docker import a_context

if TYPE_CHECKING:
    from tests.integration.docker.conftest import DockerHarness

pytestmark = pytest.mark.needs("root", "docker")

PROGRAM = """import http.server, json, os, socketserver

class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_POST(self):
        name = (json.loads(self.rfile.read(int(self.headers["Content-Length"] or 0)) or "{}") or {}).get("Name", "")
        path = f"/volumes/{name}"
        if self.path.endswith(".Create"):
            os.makedirs(path, exist_ok=True)
        answer = {"Mountpoint": path, "Capabilities": {"Scope": "global"}, "Volume": {"Name": name}}
        body = json.dumps(answer if os.path.isdir(path) else {"Err": "no such volume"}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

socketserver.ThreadingUnixStreamServer("/run/docker/plugins/files.sock", Handler).serve_forever()
"""
CONFIG = {
    "description": "files",
    "documentation": "none",
    "entrypoint": ["/usr/bin/python3", "/plugin.py"],
    "propagatedMount": "/volumes",
    "network": {"type": "none"},
    "interface": {"socket": "files.sock", "types": ["docker.volumedriver/1.0"]},
    "mounts": [{"source": "/usr", "destination": "/usr", "type": "bind", "options": ["rbind", "ro"]}],
}


def write_plugin(folder: Path) -> None:
    """Write a volume plugin that runs with the host's Python."""
    root = folder / "rootfs"
    for name in ("usr", "volumes", "run/docker/plugins"):
        (root / name).mkdir(parents=True)
    for name in ("bin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    (root / "plugin.py").write_text(PROGRAM)
    (folder / "config.json").write_text(json.dumps(CONFIG))


def test_plugin_that_is_enabled_later_is_reported_and_serves_a_volume_with_a_slash(
    bench: DockerHarness, run: Callable[..., None], tmp_path: Path
) -> None:
    docker = bench.dockerd.docker
    write_plugin(tmp_path / "plugin")
    mount = Mount(type=MountType.VOLUME, source="share/site", target="/data", driver="files")

    async def scenario() -> None:
        async with bench.executor() as executor:
            assert "volume:files:latest" not in (await executor.describe()).features
            docker("plugin", "enable", "files")
            while "volume:files:latest" not in (await executor.describe()).features:
                await asyncio.sleep(0.1)
            task = executor.controller(a_context(mounts=(mount,)))
            container = (await task.prepare()).container_id
            await task.start()
            (mounted,) = [one for one in bench.dockerd.inspect(container)["Mounts"] if one["Destination"] == "/data"]
            assert (mounted["Name"], mounted["Driver"]) == ("share/site", "files:latest")
            await task.remove()

    docker("plugin", "create", "files", str(tmp_path / "plugin"))
    try:
        run(scenario)
    finally:
        docker("plugin", "rm", "--force", "files")
