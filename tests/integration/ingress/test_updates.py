"""Updates of HAProxy and its libraries reach the running proxy, and the removal of stackd stops it."""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from stackd.api.transport.paths import socket_path
from stackd.daemon import package_removal
from stackd.daemon.doctor.process_probes import has_idle_haproxy
from stackd.ingress.haproxy_process import find_haproxy
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from tests.integration.ingress.connections_support import start_load, until
from tests.support.servers.ingress_proxy import a_route, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")


@pytest.fixture
def installed(tmp_path_factory, monkeypatch) -> dict[str, Path]:
    """Make the proxy run copies of HAProxy and of its TLS library."""
    folder, program = tmp_path_factory.mktemp("bin"), find_haproxy()
    (library,) = re.findall(r"/\S*libssl\S*", subprocess.check_output(["ldd", program], text=True))
    monkeypatch.setenv("PATH", str(folder), prepend=os.pathsep)
    monkeypatch.setenv("LD_LIBRARY_PATH", str(folder))
    return {"program": Path(shutil.copy(program, folder)), "library": Path(shutil.copy(library, folder))}


def install(source: Path | str, target: Path) -> None:
    os.replace(shutil.copy(source, f"{target}.new"), target)


def test_proxy_is_replaced_after_each_update_without_losing_a_request(tmp_path, installed) -> None:
    with ingress_proxy(tmp_path) as proxy:
        proxy.serve(a_route("a.test", secure=False), a_route("b.test"))
        runtime, loads = HaproxyRuntime(tmp_path), [start_load(proxy, 0, way) for way in ("new", "kept")]
        until(lambda: len(proxy.task.requests) > 50)
        for file in installed.values():
            old = Path("/proc", runtime.info()["Pid"], "exe")
            install(file, file)
            until(lambda old=old: not old.is_symlink() or not (old.parent / "maps").read_text())
        assert [json.loads(load.communicate("\n", timeout=30)[0])["faults"] for load in loads] == [{}, {}]
        assert proxy.get("b.test/").status == 200


def test_old_proxy_keeps_getting_routes_while_the_new_one_cannot_start(tmp_path, installed) -> None:
    with ingress_proxy(tmp_path) as proxy:
        proxy.serve(a_route("a.test"))
        install("/bin/false", installed["program"])
        until(lambda: "outdated" in proxy.reconciler.warning)
        proxy.serve(a_route("b.test"))
        assert proxy.get("b.test/").status == 200


def test_removal_of_the_package_stops_a_proxy_once_its_daemon_has_stopped(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("stackd.agent.executor.network.proxy_namespace.PROXIES_DIR", tmp_path)
    (folder := tmp_path / "p").mkdir()
    (folder / "owner").write_text(str(tmp_path / "process"))
    with ingress_proxy(folder) as proxy:
        proxy.serve(a_route("a.test"))
        proxy.reconciler.close()
        with socket.create_server(str(socket_path(tmp_path)), family=socket.AF_UNIX):
            package_removal.stop_unattended_proxies()
        assert proxy.get("a.test/").status == 200
        with proxy.inside(socket.socket) as client:
            package_removal.stop_unattended_proxies()
            with pytest.raises(ConnectionRefusedError):
                client.connect(("127.0.0.1", 443))
        assert not folder.exists()


@pytest.mark.parametrize("serves", [False, True])
def test_doctor_finds_a_system_haproxy_that_serves_nothing(tmp_path, serves) -> None:
    config = tmp_path / "haproxy.cfg"
    config.write_text(f"global\n maxconn 9\n stats socket {tmp_path}/admin\n" + f"listen web\n bind {tmp_path}/web\n" * serves)
    assert not has_idle_haproxy(str(config))
    with subprocess.Popen([find_haproxy(), "-q", "-f", config]) as process:
        try:
            until((tmp_path / "admin").exists)
            assert has_idle_haproxy(str(config)) is not serves
        finally:
            process.kill()
