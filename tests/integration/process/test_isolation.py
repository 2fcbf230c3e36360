"""Tests of process task isolation: root filesystem, users, capabilities, configs, secrets, volumes and resource limits."""

from __future__ import annotations

import io
import os
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path

import pytest

from stackd.agent.executor.process import ProcessExecutor
from stackd.base.errors import TaskFault
from stackd.base.ids import BlobDigest
from stackd.spec.stack import FileRef, Mount, MountType, Resources
from tests.support.hosts.process_host import ProcessHarness, drive, sh
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("root", "net")


def test_task_run_without_docker_has_its_own_namespaces(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        inside = "for n in mnt uts ipc net pid; do readlink /proc/self/ns/$n; done; hostname; ls /proc | grep -c '^[0-9]'"
        _, output = await bench.ended(sh(inside, hostname="box"))
        *spaces, name, processes = output.split()
        assert not {os.readlink(f"/proc/self/ns/{kind}") for kind in ("mnt", "uts", "ipc", "net", "pid")} & set(spaces)
        assert name == "box"
        assert int(processes) < 6

    drive(tmp_path, script)


def test_files_written_by_a_task_are_invisible_to_the_host_and_other_tasks(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        await bench.ended(sh("echo x > /etc/of-the-task; echo y > /tmp/of-the-task; rm /etc/passwd"))
        assert not Path("/etc/of-the-task").exists()
        assert Path("/etc/passwd").exists()
        assert not Path("/tmp/of-the-task").exists()
        _, output = await bench.ended(sh("ls /etc/of-the-task /tmp /etc/passwd"))
        assert "/etc/passwd" in output
        assert "No such file" in output
        assert "y" not in output.split()

    drive(tmp_path, script)


def test_host_mount_is_hidden_from_a_task_if_the_mount_that_contains_it_is_hidden(tmp_path: Path) -> None:
    chroot = Path(tempfile.mkdtemp(dir="/var/tmp"))  # not under /tmp, which is always hidden from tasks
    below = chroot / "fs" / "cgroup"

    async def script(bench: ProcessHarness) -> None:
        _, output = await bench.ended(sh(f"ls -A {chroot}; echo works"))
        assert output == "works"

    try:
        subprocess.run(["mount", "-t", "sysfs", "sysfs", chroot], check=True)
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", below], check=True)
        drive(tmp_path, script)
    finally:
        subprocess.run(["umount", "--recursive", chroot], check=True)
        chroot.rmdir()


def test_data_directory_and_host_tmp_are_hidden_from_tasks(tmp_path: Path) -> None:
    (tmp_path / "key").write_text("secret")

    async def script(bench: ProcessHarness) -> None:
        _, output = await bench.ended(sh(f"cat {tmp_path}/key; ls -A /tmp /run"))
        assert "secret" not in output

    drive(tmp_path, script)


def test_data_directory_outside_tmp_is_hidden_from_tasks() -> None:
    """Here the data directory is on the filesystem that serves as the lower layer of the task's overlay."""
    place = Path(tempfile.mkdtemp(prefix="stackd-test-", dir="/var/lib"))
    try:
        (place / "key").write_text("secret")

        async def script(bench: ProcessHarness) -> None:
            _, output = await bench.ended(
                sh(f"cat {place}/key {place}/tasks/*/record; ls {place}; echo x > /var/lib/of-the-task")
            )
            assert "secret" not in output
            assert "tasks" not in output.split()
            assert not Path("/var/lib/of-the-task").exists()

        drive(place, script)
    finally:
        shutil.rmtree(place)


def test_host_home_directories_and_password_hashes_are_hidden_by_default(tmp_path: Path) -> None:
    home = Path(tempfile.mkdtemp(prefix="stackd-test-", dir="/home"))
    home.chmod(0o755)
    try:
        (home / "note").write_text("private")

        async def script(bench: ProcessHarness) -> None:
            _, output = await bench.ended(sh(f"cd /ho*e; cat ./{home.name}/note 2>&1; ls -A; grep -c '[$]' /etc/shadow"))
            assert output.splitlines()[1:] == ["0"]
            _, output = await bench.ended(sh("cat note; echo more > note; cat note", working_dir=str(home)))
            assert output == "privatemore"
            assert (home / "note").read_text() == "private"
            mount = Mount(type=MountType.BIND, source=str(home), target="/notes")
            _, output = await bench.ended(sh("cat /notes/note", mounts=(mount,)))
            assert output == "private"

        drive(tmp_path, script)
    finally:
        shutil.rmtree(home)


def test_overlay_upper_directory_falls_back_to_tmpfs_if_the_disk_is_unsuitable(tmp_path: Path) -> None:
    """An overlay cannot hold the upper directory of another overlay, which affects a daemon inside a container."""
    for name in ("lower", "upper", "work", "merged"):
        (tmp_path / name).mkdir()
    layers = ",".join(f"{name}dir={tmp_path / name}" for name in ("lower", "upper", "work"))
    subprocess.run(["mount", "-t", "overlay", "-o", layers, "overlay", str(tmp_path / "merged")], check=True)
    try:

        async def script(bench: ProcessHarness) -> None:
            ended, output = await bench.ended(sh("echo x > /etc/of-the-task && cat /etc/of-the-task && ls /usr"))
            assert ended.code == 0
            assert output.split()[0] == "x"
            assert not Path("/etc/of-the-task").exists()

        drive(tmp_path / "merged/state", script)
    finally:
        subprocess.run(["umount", "--lazy", str(tmp_path / "merged")], check=True)  # exited tasks may still hold the mount


def test_task_sees_a_host_mount_but_its_writes_do_not_reach_the_host(tmp_path: Path) -> None:
    place = Path(tempfile.mkdtemp(prefix="stackd-test données ", dir="/srv"))
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", str(place)], check=True)
    try:
        (place / "data").write_text("host\n")

        async def script(bench: ProcessHarness) -> None:
            _, output = await bench.ended(sh(f"cd '{place}'; cat data; echo task > data; cat data"))
            assert output.split() == ["host", "task"]
            assert (place / "data").read_text() == "host\n"

        drive(tmp_path, script)
    finally:
        subprocess.run(["umount", str(place)], check=True)
        place.rmdir()


def test_root_in_a_task_has_only_the_default_capabilities(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        _, output = await bench.ended(
            sh("grep -E 'Cap(Prm|Eff|Bnd)|NoNewPrivs' /proc/self/status; mount -t tmpfs x /mnt; id -u")
        )
        assert output.count("00000000a00425fb") == 3
        assert "NoNewPrivs:\t1" in output
        assert "permission denied" in output
        assert "0" in output.splitlines()

    drive(tmp_path, script)


def test_task_cannot_write_to_proc_and_sys_or_create_devices(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        writes = "echo h > /proc/sysrq-trigger; echo 1 > /proc/sys/kernel/sysrq; echo 0 > /sys/kernel/mm/ksm/run"
        _, output = await bench.ended(sh(f"{writes}; mknod /dev/disk b 8 0; umount /proc/sys"))
        assert len(output.splitlines()) == 5  # one error per command

    drive(tmp_path, script)


@pytest.mark.parametrize(
    ("user", "told"), [("nobody", "65534 65534"), ("1234:77", "1234 77"), ("nobody:daemon", "65534 1"), ("0", "0 0")]
)
def test_task_runs_as_the_user_in_its_spec(tmp_path: Path, user: str, told: str) -> None:
    async def script(bench: ProcessHarness) -> None:
        _, output = await bench.ended(sh("echo $(id -u) $(id -g); grep CapEff /proc/self/status", user=user))
        first, capabilities = output.splitlines()
        assert first == told
        assert capabilities.endswith("0" * 16) == (user != "0")

    drive(tmp_path, script)


def test_non_root_task_can_bind_privileged_ports_in_its_network_namespace(tmp_path: Path) -> None:
    listen = "perl -MIO::Socket::INET -e 'IO::Socket::INET->new(LocalPort => 80, Listen => 1) or die $!; print qq(listens\\n)'"
    ping = "cat /proc/sys/net/ipv4/ping_group_range"

    async def script(bench: ProcessHarness) -> None:
        _, output = await bench.ended(sh(f"{listen}; {ping}", user="65534"))
        assert output.split() == ["listens", "0", "2147483647"]
        strict = (("net.ipv4.ip_unprivileged_port_start", "1024"),)
        _, output = await bench.ended(sh(listen, user="65534", sysctls=strict))
        assert "Permission denied" in output

    drive(tmp_path, script)


def test_task_uses_the_environment_and_working_directory_from_its_spec(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        context = sh("echo $COLOUR $HOME $HOSTNAME; pwd", env=("COLOUR=red=ish",), working_dir="/srv/new/place", hostname="box")
        _, output = await bench.ended(context)
        assert output == "red=ish /root box\n/srv/new/place"
        assert not Path("/srv/new/place").exists()

    drive(tmp_path, script)


def test_task_inherits_no_environment_variables_or_descriptors_from_the_daemon(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PASSWORD_OF_THE_DAEMON", "x")

    async def script(bench: ProcessHarness) -> None:
        _, output = await bench.ended(sh("env; ls -l /proc/self/fd | wc -l"))
        assert "PASSWORD" not in output
        assert int(output.split()[-1]) <= 6

    drive(tmp_path, script)


def test_configs_and_secrets_are_read_only_files_with_the_configured_owner_and_mode(tmp_path: Path) -> None:
    configs = (FileRef(source="motd", target="/etc/app/motd", digest=BlobDigest("c"), mode=0o444),)
    secrets = (FileRef(source="key", target="key", uid="1234", gid="77", mode=0o400, digest=BlobDigest("s")),)

    async def script(bench: ProcessHarness) -> None:
        both = "/etc/app/motd /run/secrets/key"
        context = sh(
            f"cat {both}; stat -c '%a %u %g %n' {both}; echo x > /run/secrets/key",
            configs=configs,
            secrets=secrets,
            files={"c": b"hello\n", "s": b"hunter2\n"},
            user="1234:77",
        )
        task = await bench.running(context)
        await task.wait()
        lines = [line.line.decode() async for block in task.logs(follow=False, tail=-1, since=0) for line in block]  # type: ignore[arg-type]
        assert lines[:4] == ["hello", "hunter2", "444 0 0 /etc/app/motd", "400 1234 77 /run/secrets/key"]
        assert "cannot create" in lines[4]
        for path in tmp_path.rglob("*"):
            if path.is_file() and not path.name.startswith("log"):
                assert b"hunter2" not in path.read_bytes(), path

    drive(tmp_path, script)


def test_task_setup_is_retried_later_if_a_config_has_not_arrived_from_the_manager(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        with pytest.raises(TaskFault) as fault:
            await bench.controller(sh("true", configs=(FileRef(source="motd", target="/m", digest=BlobDigest("c")),))).prepare()
        assert (fault.value.code, fault.value.retry.value) == ("agent.process.content_missing", "later")

    drive(tmp_path, script)


def test_config_target_behind_an_absolute_symlink_is_resolved_inside_the_task(tmp_path: Path) -> None:
    """On most hosts /var/run is an absolute symlink to /run. Resolved outside the task, it would point to the host's /run."""
    configs = (FileRef(source="c", target="/var/run/of-the-task/config", digest=BlobDigest("c")),)

    async def script(bench: ProcessHarness) -> None:
        _, output = await bench.ended(sh("cat /run/of-the-task/config", configs=configs, files={"c": b"inside"}))
        assert output == "inside"
        assert not Path("/run/of-the-task").exists()

    drive(tmp_path, script)


def test_task_mounts_binds_named_volumes_anonymous_volumes_and_tmpfs(tmp_path: Path) -> None:
    shared = tmp_path / "shared"
    shared.mkdir()
    (shared / "given").write_text("given\n")
    mounts = (
        Mount(type=MountType.BIND, source=str(shared), target="/data/bind"),
        Mount(type=MountType.BIND, source=str(shared / "given"), target="/data/file", read_only=True),
        Mount(type=MountType.VOLUME, source="shop_db", target="/data/named", labels=(("a", "b"),)),
        Mount(type=MountType.VOLUME, target="/data/anonymous"),
        Mount(type=MountType.TMPFS, target="/data/memory", size_bytes=1 << 20),
    )

    async def script(bench: ProcessHarness) -> None:
        write = "cat /data/bind/given /data/file; for v in bind named anonymous memory; do echo $v > /data/$v/mark; done"
        more = "echo x > /data/file; head -c 2000000 /dev/zero > /data/memory/big; ls /data/*/mark"
        _, output = await bench.ended(sh(f"{write}; {more}", mounts=mounts))
        assert output.count("given") == 2
        assert "Read-only file system" in output
        assert "No space left" in output
        assert output.count("mark") == 4
        assert (shared / "mark").read_text() == "bind\n"
        _, output = await bench.ended(sh("ls /data/*/mark", mounts=mounts))
        assert output.split() == ["/data/bind/mark", "/data/named/mark"]

    drive(tmp_path / "state", script)
    assert (tmp_path / "state/volumes/shop_db/_data/mark").exists()


def test_task_setup_fails_if_a_bind_source_does_not_exist(tmp_path: Path) -> None:
    mounts = (Mount(type=MountType.BIND, source="/no/such/place", target="/data"),)

    async def script(bench: ProcessHarness) -> None:
        with pytest.raises(TaskFault, match="bind source path does not exist: /no/such/place"):
            await bench.controller(sh("true", mounts=mounts)).prepare()

    drive(tmp_path, script)


def test_local_directory_named_like_the_image_is_the_tasks_root_and_populates_new_volumes(tmp_path: Path) -> None:
    root = tmp_path / "roots/example:1"
    root.mkdir(parents=True)
    with tarfile.open(fileobj=io.BytesIO(busybox_archive())) as archive:
        archive.extractall(root)
    (root / "data").mkdir()
    (root / "data/from-image").write_text("hello\n")
    os.chown(root / "data/from-image", 12, 34)
    mounts = (Mount(type=MountType.VOLUME, source="v", target="/data"),)

    async def script(bench: ProcessHarness) -> None:
        _, output = await bench.ended(sh("pwd; ls /; stat -c '%u %g' /data/from-image; echo x > /written", mounts=mounts))
        assert output.splitlines()[0] == "/"
        assert "home" not in output.split()
        assert "12 34" in output
        assert not (root / "written").exists()

    drive(tmp_path, script)


def test_task_that_exceeds_its_memory_limit_is_reported_as_oom_killed(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        eat = "python3 -c 'x = bytearray(200_000_000)'"
        ended, _ = await bench.ended(sh(f"exec {eat}", limits=Resources(memory_bytes=50_000_000)))
        assert (ended.code, ended.oom) == (137, True)
        assert ended.error == "task: non-zero exit (137): killed by the kernel: out of memory"

    drive(tmp_path, script)


def test_resource_limits_apply_to_all_processes_of_a_task(tmp_path: Path) -> None:
    limits = Resources(nano_cpus=500_000_000, memory_bytes=64 << 20, pids=20)

    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(sh("for i in 1 2 3; do sleep 60 & done; wait", limits=limits))
        groups = Path(f"/proc/{await task.pid()}/cgroup").read_text()
        assert groups.count("/stackd-") >= 1
        ended, output = await bench.ended(sh("for i in $(seq 40); do sleep 1 & done; echo done", limits=limits))
        assert "fork" in output
        assert ended.code != 0 or "done" in output

    drive(tmp_path, script)


def test_task_can_read_its_limits_from_a_read_only_cgroup_mount(tmp_path: Path) -> None:
    look = """
        cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes 2> /dev/null
        grep -E '(^0|memory)' /proc/self/cgroup
        mkdir /sys/fs/cgroup/new /sys/fs/cgroup/memory/new
    """

    async def script(bench: ProcessHarness) -> None:
        _, output = await bench.ended(sh(look, limits=Resources(memory_bytes=64 << 20)))
        limit, *groups, _, _ = output.splitlines()
        assert limit == str(64 << 20)
        assert any(group.endswith(":/") for group in groups)
        assert output.count("Read-only file system") + output.count("No such file") == 2

    drive(tmp_path, script)


def test_resource_limits_are_rejected_on_a_host_without_cgroups(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        executor = ProcessExecutor(tmp_path / "other", cgroup_root=tmp_path / "none")
        with pytest.raises(TaskFault, match="cannot enforce resource limits on this host"):
            await executor.controller(sh("true", limits=Resources(pids=3))).prepare()

    drive(tmp_path, script)
