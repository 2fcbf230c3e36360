"""Tests of process tasks that run an image: image configuration, shared layers, and isolation from the host's files."""

from __future__ import annotations

import asyncio
import os
import signal
import tarfile
from pathlib import Path

import pytest

from stackd.base.errors import TaskFault
from stackd.spec.stack import Mount, MountType
from tests.integration.process.images_support import in_container, load_image
from tests.support.hosts.node import alive
from tests.support.hosts.process_host import ProcessHarness, assert_no_leaks, drive, output_of, until, until_logged
from tests.support.images.archives import entry, layer, tar_of
from tests.support.images.rootfs import busybox_archive
from tests.support.servers.registry import FakeRegistry

pytestmark = pytest.mark.needs("root", "net")


def test_task_uses_the_entrypoint_user_env_and_volumes_of_its_image(tmp_path: Path) -> None:
    upper = layer(
        entry("etc/.wh.group"),
        entry("etc/passwd", b"root:x:0:0:root:/root:/bin/sh\nweb:x:77:78:web:/srv/web:/bin/sh\n"),
        entry("data/seed", b"planted\n"),
        entry("run/app/", kind=tarfile.DIRTYPE, uid=77),
    )
    script = "id -u; id -g; pwd; echo $HOME $COLOUR $0 $1; cat /data/seed; ls /etc; ls /run; echo x > /data/new; ls /home"
    config = {
        "Entrypoint": ["/bin/sh", "-c", script],
        "Cmd": ["zero", "one"],
        "Env": ["PATH=/bin", "COLOUR=red"],
        "User": "web",
        "WorkingDir": "/srv/web",
        "Volumes": {"/data": {}},
    }

    async def script_of(bench: ProcessHarness) -> None:
        ended, output = await bench.ended(in_container())
        lines = output.splitlines()
        assert lines[:5] == ["77", "78", "/srv/web", "/srv/web red zero one", "planted"]
        assert "group" not in lines
        assert "app" in lines
        assert "can't create /data/new" in output  # the volume inherits the owner of the image's directory
        assert ended.code == 1  # `ls /home` fails, because no host files are visible

    with assert_no_leaks(tmp_path):
        load_image(tmp_path, upper, **config)
        drive(tmp_path, script_of)


def test_tasks_share_image_layers_but_have_separate_writable_layers(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        first = await bench.running(in_container("sh", "-c", "echo first > /etc/motd; cat /etc/motd; sleep 60"))
        await until_logged(first, "first")
        _, output = await bench.ended(in_container("cat", "/etc/motd"))
        assert output == "plain"
        assert store.find("app:1") is not None
        assert [(len(one.used_by), len(one.exited_tasks)) for one in store.list_images()] == [(1, 1)]

    with assert_no_leaks(tmp_path):
        store = load_image(tmp_path, tar_of({"etc/motd": b"plain"}))
        drive(tmp_path, script)
        assert store.prune(loaded=True)[1] > 0


def test_task_runs_an_image_with_120_layers(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        _, output = await bench.ended(in_container("sh", "-c", "cat /n; ls /f* | wc -l"))
        assert output.splitlines() == ["119120"]

    load_image(tmp_path, *(tar_of({"n": str(number).encode(), f"f{number}": b""}) for number in range(120)))
    drive(tmp_path, script)


def test_task_is_stopped_with_the_stop_signal_of_its_image_after_a_daemon_restart(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        context = in_container(
            "sh", "-c", "trap 'echo quit; exit 0' QUIT; trap 'echo term' TERM; echo up; while :; do sleep 0.1; done"
        )
        first = await bench.running(context)
        await until_logged(first, "up")
        later = bench.controller(context)
        found = await later.adopt()
        assert found is not None
        assert found.running
        ended = await later.stop()
        assert ended is not None
        assert ended.code == 0
        assert (await output_of(later)).splitlines() == ["up", "quit"]

    check = {"Test": ["CMD-SHELL", "test -e /etc/passwd"], "Interval": 100_000_000}
    load_image(tmp_path, tar_of({"a": b""}), StopSignal="SIGQUIT", Healthcheck=check)
    drive(tmp_path, script)


def test_start_fails_if_the_health_check_of_the_image_fails(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        with pytest.raises(TaskFault, match="unhealthy"):
            await bench.running(in_container("sleep", "60"))

    check = {"Test": ["CMD", "false"], "Interval": 50_000_000, "Retries": 2}
    load_image(tmp_path, tar_of({"a": b""}), Healthcheck=check)
    drive(tmp_path, script)


def test_named_volume_is_populated_from_the_image_and_persists_across_tasks(tmp_path: Path) -> None:
    volume = Mount(type=MountType.VOLUME, target="/srv/data", source="kept")

    async def script(bench: ProcessHarness) -> None:
        _, output = await bench.ended(
            in_container("sh", "-c", "cat /srv/data/seed; echo more >> /srv/data/seed", mounts=(volume,))
        )
        assert output == "seed"
        _, output = await bench.ended(in_container("cat", "/srv/data/seed", mounts=(volume,), read_only=True))
        assert output == "seed\nmore"

    load_image(tmp_path, tar_of({"srv/data/seed": b"seed\n"}))
    drive(tmp_path, script)


def test_image_runs_under_the_default_docker_seccomp_profile(tmp_path: Path) -> None:
    look = "grep -E 'Seccomp:|NoNewPrivs' /proc/self/status; unshare -m true || echo refused; ls /proc/asound /sys/firmware"

    async def script(bench: ProcessHarness) -> None:
        _, output = await bench.ended(in_container("sh", "-c", look))
        lines = output.splitlines()
        assert lines[:2] == ["NoNewPrivs:\t0", "Seccomp:\t2"]
        assert "refused" in lines
        _, output = await bench.ended(in_container("sh", "-c", look, security_options=("seccomp=unconfined",)))
        assert "Seccomp:\t0" in output
        # With CAP_SYS_ADMIN, the profile allows unshare and mount. System calls that it doesn't know return ENOSYS.
        _, output = await bench.ended(in_container("sh", "-c", look, cap_add=("CAP_SYS_ADMIN",)))
        assert "Seccomp:\t2" in output
        assert "refused" not in output
        _, output = await bench.ended(in_container("sh", "-c", look, user="1000"))
        assert "Seccomp:\t2" in output

    load_image(tmp_path, tar_of({"a": b""}))
    drive(tmp_path, script)


def test_concurrent_tasks_share_a_single_image_pull(tmp_path: Path) -> None:
    registry = FakeRegistry()
    registry.tag("1", registry.blobs.put_image([busybox_archive()], {"Cmd": ["echo", "pulled"]}))

    async def script(bench: ProcessHarness) -> None:
        with registry.serving() as address:
            tasks = [in_container(image=f"{address}/shop/web:1", pull_policy="") for _ in range(3)]
            for _, output in await asyncio.gather(*map(bench.ended, tasks)):
                assert output == "pulled"
            assert sum("/blobs/" in path for path, _, _ in registry.requests) == 2
            registry.requests.clear()
            await bench.ended(in_container(image=f"{address}/shop/web:1", pull_policy=""))
            assert registry.requests == []
            await bench.ended(in_container(image=f"{address}/shop/web:1", pull_policy="always"))
            assert [path for path, _, _ in registry.requests] == ["/v2/shop/web/manifests/1"], "the image is unchanged"
            with pytest.raises(TaskFault) as missing:
                await bench.controller(in_container(image=f"{address}/shop/web:2", pull_policy="")).prepare()
            assert missing.value.code == "image.registry.missing"

    drive(tmp_path, script)


def test_task_setup_fails_with_an_error_for_a_missing_command_or_image(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        with pytest.raises(TaskFault, match="neither the service nor app:1 specifies") as nothing:
            await bench.controller(in_container()).prepare()
        assert nothing.value.code == "agent.process.no_command"
        store.remove("app:1")
        with pytest.raises(TaskFault, match="no image app:1") as missing:
            await bench.controller(in_container("true")).prepare()
        assert missing.value.code == "agent.process.image"

    store = load_image(tmp_path, tar_of({"a": b""}))
    drive(tmp_path, script)


def test_symlinks_of_an_image_cannot_lead_a_mount_or_its_seed_out_of_the_root(tmp_path: Path) -> None:
    """While the root is built, the host's root is still mounted on top of it, where `/..` would lead."""
    (tmp_path / "outside").mkdir()
    (tmp_path / "outside/file").touch()
    volume = Mount(type=MountType.VOLUME, source="data", target="/link")

    async def script(bench: ProcessHarness) -> None:
        ended, output = await bench.ended(in_container("ls", "/link/", mounts=(volume,)))
        assert (ended.code, output) == (0, "")

    load_image(tmp_path / "state", layer(entry("link", kind=tarfile.SYMTYPE, link=f"/..{tmp_path}/outside")))
    drive(tmp_path / "state", script)


def test_task_that_the_host_stops_has_failed_even_if_it_exits_with_0(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(in_container("sh", "-c", "trap 'exit 0' TERM; echo up; sleep 60 & wait"))
        await until_logged(task, "up")
        os.kill(task._directory.monitor_pid(), signal.SIGTERM)
        ended = await task.wait()
        assert (ended.code, ended.error) == (0, "stopped by the host")

    load_image(tmp_path)
    drive(tmp_path, script)


def test_process_1_is_paused_and_dies_with_its_monitor_after_changing_its_user(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(in_container("su", "-s", "/bin/sh", "nobody", "-c", "echo pid $$; exec sleep 60"))
        await until_logged(task, "pid 1")
        pid = await task.pid()
        await task.pause()
        assert "State:\tT" in await asyncio.to_thread(Path(f"/proc/{pid}/status").read_text)
        os.kill(task._directory.monitor_pid(), signal.SIGKILL)
        await until(lambda: not alive(pid), "the program is gone")

    load_image(tmp_path)
    drive(tmp_path, script)
