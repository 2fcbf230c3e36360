"""Debian's docker-registry, with TLS and a password."""

from __future__ import annotations

import base64
import io
import json
import subprocess
import tarfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from stackd.util.http import tls_context
from tests.support.hosts.namespaces import Host
from tests.support.hosts.node import free_port
from tests.support.images.archives import Blobs
from tests.support.pki.certificates import Authority

USER = "ann:s3cret"
HTPASSWD = "ann:$2b$04$bejIEDDqTxIHIL3DO14iGOpODzTTbWvoK7Icoc2d6WXFEYyU9zA4i"
"""The test user's credentials in `htpasswd -B` format."""

BASIC = f"Basic {base64.b64encode(USER.encode()).decode()}"


@contextmanager
def serving(folder: Path, host: Host | None = None) -> Iterator[str]:
    """Run a registry that only `USER` can access, on `host` or on loopback, and yield its address."""
    address = f"{host.address}:5000" if host else f"127.0.0.1:{free_port()}"
    authority = Authority(folder)
    certificate, key = authority.issue("registry", address=address.partition(":")[0])
    assert authority.certificate == folder / "ca.crt"
    (folder / "people").write_text(f"{HTPASSWD}\n")
    settings = {
        "version": 0.1,
        "storage": {"filesystem": {"rootdirectory": str(folder / "data")}},
        "http": {"addr": address, "tls": {"certificate": str(certificate), "key": str(key)}},
        "auth": {"htpasswd": {"realm": "here", "path": str(folder / "people")}},
    }
    (folder / "registry.yml").write_text(json.dumps(settings))  # JSON is valid YAML
    with open(folder / "registry.log", "wb") as log:
        command = [*(host.enter if host else ()), "docker-registry", "serve", folder / "registry.yml"]
        process = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        deadline = time.monotonic() + 20
        while not (host.call(lambda: is_ready(folder, address)) if host else is_ready(folder, address)):
            assert time.monotonic() < deadline, (folder / "registry.log").read_text()
            time.sleep(0.05)
        yield address
    finally:
        process.terminate()
        process.wait(10)


def send_request(folder: Path, method: str, url: str, data: bytes = b"", kind: str = "application/octet-stream") -> str:
    """Send an authenticated request to the registry and return the response's Location header."""
    trust = tls_context((folder / "ca.crt").read_text())
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=trust))
    request = urllib.request.Request(url, data or None, {"Authorization": BASIC, "Content-Type": kind}, method=method)
    with opener.open(request, timeout=10) as answer:
        return str(answer.headers.get("Location", ""))


def is_ready(folder: Path, address: str) -> bool:
    try:
        send_request(folder, "GET", f"https://{address}/v2/")
    except urllib.error.URLError:
        return False
    return True


def push(folder: Path, address: str, blobs: Blobs, name: str = "shop/web", version: str = "1") -> None:
    """Push all blobs by digest, each manifest after the blobs it references, and tag the last one as `version`."""
    for digest, data in blobs.items():
        kind = json.loads(data).get("mediaType", "") if data.startswith(b'{"schemaVersion"') else ""
        if kind:
            tag = version if digest == [*blobs][-1] else digest
            send_request(folder, "PUT", f"https://{address}/v2/{name}/manifests/{tag}", data, kind)
        else:
            place = send_request(folder, "POST", f"https://{address}/v2/{name}/blobs/uploads/")
            send_request(folder, "PUT", f"{place}&digest={digest}", data)


def push_archive(folder: Path, address: str, archive: bytes) -> None:
    """Push an image in the format of `docker save` under its own name."""
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        (listed,), blobs = json.load(files.extractfile("manifest.json")), Blobs()
        settings = json.load(files.extractfile(listed["Config"]))["config"]
        blobs.put_image((files.extractfile(name).read() for name in listed["Layers"]), settings)
    push(folder, address, blobs, *listed["RepoTags"][0].split(":"))
