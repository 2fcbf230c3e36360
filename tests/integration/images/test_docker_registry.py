"""Pulling a multi-platform image from Debian's docker-registry, with TLS and a password."""

from __future__ import annotations

import base64
import json
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.images import registry
from stackd.images.model import Platform
from stackd.images.store import ImageStore
from stackd.util.http import tls_context
from tests.support.hosts.node import free_port
from tests.support.images.archives import Blobs, tar_of
from tests.support.pki.certificates import Authority

pytestmark = pytest.mark.needs("root", "registry")

USER = "ann:s3cret"
HTPASSWD = "ann:$2b$04$bejIEDDqTxIHIL3DO14iGOpODzTTbWvoK7Icoc2d6WXFEYyU9zA4i"
"""The test user's credentials in `htpasswd -B` format."""

BASIC = f"Basic {base64.b64encode(USER.encode()).decode()}"


@contextmanager
def serving(folder: Path) -> Iterator[str]:
    """Run a loopback registry that only `USER` can access, and yield its address."""
    address = f"127.0.0.1:{free_port()}"
    authority = Authority(folder)
    certificate, key = authority.issue("registry")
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
        process = subprocess.Popen(["docker-registry", "serve", folder / "registry.yml"], stdout=log, stderr=log)
    try:
        deadline = time.monotonic() + 20
        while not is_ready(folder, address):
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


def push(folder: Path, address: str, blobs: Blobs) -> None:
    """Push all blobs by digest, each manifest after the blobs it references, and tag the last one as `1`."""
    for digest, data in blobs.items():
        kind = json.loads(data).get("mediaType", "") if data.startswith(b'{"schemaVersion"') else ""
        if kind:
            tag = "1" if digest == [*blobs][-1] else digest
            send_request(folder, "PUT", f"https://{address}/v2/shop/web/manifests/{tag}", data, kind)
        else:
            place = send_request(folder, "POST", f"https://{address}/v2/shop/web/blobs/uploads/")
            send_request(folder, "PUT", f"{place}&digest={digest}", data)


def test_pull_from_a_real_docker_registry_with_tls_and_a_password(tmp_path: Path) -> None:
    blobs = Blobs()
    machines = ("arm64", "amd64")
    both = [blobs.put_image([tar_of({"machine": name.encode()})], {"Cmd": ["sh"]}, name) for name in machines]
    index = blobs.put_index(*both)
    (tmp_path / "tasks").mkdir()
    store = ImageStore(tmp_path / "images", tmp_path / "tasks")
    with serving(tmp_path) as address:
        push(tmp_path, address, blobs)
        trusted = tmp_path / "certs.d" / address
        trusted.mkdir(parents=True)
        (trusted / "ca.crt").write_bytes((tmp_path / "ca.crt").read_bytes())
        with pytest.raises(StackdError) as refused:
            registry.pull(store, f"{address}/shop/web:1", Platform("linux", "amd64"), lambda _: None, tmp_path)
        assert refused.value.code == "image.registry.denied"
        (tmp_path / "config.json").write_text(json.dumps({"auths": {address: {"auth": BASIC.removeprefix("Basic ")}}}))
        for machine, platform in (("amd64", Platform("linux", "amd64")), ("arm64", Platform("linux", "arm64", "v8"))):
            image = registry.pull(store, f"{address}/shop/web:1", platform, lambda _: None, tmp_path)
            assert (Path(store.layer_dirs(image)[0]) / "machine").read_text() == machine
            assert image.digest == index["digest"]
        with pytest.raises(StackdError) as refused:
            registry.pull(store, f"{address}/shop/web:2", Platform("linux", "amd64"), lambda _: None, tmp_path)
        assert refused.value.code == "image.registry.missing"
