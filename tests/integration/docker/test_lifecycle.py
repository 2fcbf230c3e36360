"""The lifecycle of a task on a real Docker Engine: prepare, start, wait, stop, remove."""

from __future__ import annotations

import asyncio
import dataclasses
import os
import signal
import socket
import time
import urllib.error
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from msgspec import structs

from stackd.agent.executor.base import StopTerms, TaskExitedError
from stackd.agent.executor.docker.engine.engine import LANE_THREADS, Lane
from stackd.agent.executor.lifecycle import kept_volume
from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.base.ids import BlobDigest
from stackd.base.time import SECOND, Duration
from stackd.spec.stack import FileRef, Healthcheck, Lifecycle, Mount, MountType, Port, PublishMode, Resources
from tests.support.builders.docker import SERVING, a_context, shell, wait_for_signal_handler
from tests.support.hosts.node import free_port

if TYPE_CHECKING:
    from tests.integration.docker.conftest import DockerHarness

pytestmark = [pytest.mark.needs("root", "docker")]
Run = Callable[..., None]


async def read_log(controller: object) -> list[tuple[str, bytes]]:
    return [(line.stream, line.line) async for block in controller.logs(follow=False, tail=-1, since=0) for line in block]  # type: ignore[attr-defined]


def test_docker_task_is_prepared_started_stopped_and_removed_completely(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.task(a_context()) as task:
            assert await task.adopt() is None
            prepared = await task.prepare()
            assert bench.dockerd.inspect(prepared.container_id)["State"]["Status"] == "created"
            assert await task.pid() == 0
            running = await task.start()
            assert running.container_id == prepared.container_id
            assert running.pid == await task.pid() > 0
            assert Path(f"/proc/{running.pid}").exists()
            await wait_for_signal_handler(task)
            waiting = asyncio.ensure_future(task.wait())
            stopped = await task.stop()
            assert stopped is not None
            assert (stopped.code, stopped.error) == (0, "")
            assert (await waiting).code == 0
            await task.remove()
            await task.remove()
            assert bench.containers() == []

    run(scenario)


def test_container_has_the_name_and_labels_of_its_task(bench: DockerHarness, run: Run) -> None:
    context = a_context(labels=(("team", "shop"),))

    async def scenario() -> None:
        async with bench.task(context) as task:
            handle = await task.prepare()
            seen = bench.dockerd.inspect(handle.container_id)
            assert seen["Name"] == f"/shop_web.{context.assignment.slot}.{context.id}"
            assert seen["Config"]["Labels"]["stackd.task"] == context.id
            assert seen["Config"]["Labels"]["team"] == "shop"
            assert seen["HostConfig"]["RestartPolicy"]["Name"] in ("no", "")

    run(scenario)


def test_creating_and_starting_a_tasks_container_are_idempotent(bench: DockerHarness, run: Run) -> None:
    context = a_context()

    async def scenario() -> None:
        async with bench.executor() as executor:
            first, second = executor.controller(context), executor.controller(context)
            assert await first.prepare() == await second.prepare()
            assert await first.start() == await second.start() == await first.start()
            assert len(bench.containers()) == 1

    run(scenario)


@pytest.mark.parametrize(("line", "code", "error"), [("exit 0", 0, ""), ("exit 7", 7, "task: non-zero exit (7)")])
def test_container_exit_is_reported_with_its_exit_code(
    bench: DockerHarness, run: Run, line: str, code: int, error: str
) -> None:
    async def scenario() -> None:
        before = time.time_ns()
        async with bench.task(a_context(shell(line))) as task:
            await task.prepare()
            await task.start()
            ended = await task.wait()
            assert (ended.code, ended.error, ended.oom) == (code, error, False)
            assert before < ended.at < time.time_ns()
            stopped = await task.stop()
            assert stopped is not None
            assert (stopped.code, stopped.error) == (code, error)

    run(scenario)


def test_docker_controller_notices_an_external_docker_kill(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.task(a_context()) as task:
            handle = await task.prepare()
            await task.start()
            waiting = asyncio.ensure_future(task.wait())
            await asyncio.to_thread(bench.dockerd.docker, "kill", handle.container_id)
            assert (await waiting).code == 137

    run(scenario)


def test_externally_removed_container_counts_as_failed(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.task(a_context()) as task:
            handle = await task.prepare()
            await task.start()
            await asyncio.to_thread(bench.dockerd.docker, "rm", "--force", handle.container_id)
            ended = await task.wait()
            assert ended.code != 0
            assert ended.error
            assert await task.adopt() is None
            await task.remove()

    run(scenario)


def test_missing_command_fails_the_start_with_dockers_error_message(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.task(a_context(("no-such-command",))) as task:
            await task.prepare()
            with pytest.raises(TaskFault, match=r"no-such-command.*not found") as raised:
                await task.start()
            assert (raised.value.code, raised.value.retry) == ("agent.docker.start", Retry.NEVER)
            await task.remove()

    run(scenario)


@pytest.mark.parametrize("image", ["Not A Name", "sha256:" + "0" * 64])
def test_unavailable_image_fails_the_task_without_a_retry(bench: DockerHarness, run: Run, image: str) -> None:
    async def scenario() -> None:
        async with bench.task(a_context(image=image)) as task:
            with pytest.raises(TaskFault) as raised:
                await task.prepare()
            assert raised.value.retry is Retry.NEVER
            assert raised.value.code in ("agent.docker.image", "agent.docker.create")
            assert raised.value.message

    run(scenario)


def test_pull_from_an_unreachable_registry_is_retried(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.task(a_context(image="127.0.0.1:1/shop:1")) as task:
            with pytest.raises(StackdError) as raised:
                await task.prepare()
            assert (raised.value.code, raised.value.retry) == ("image.registry.unreachable", Retry.LATER)

    run(scenario)


def test_image_given_by_id_is_used_without_a_registry(bench: DockerHarness, run: Run) -> None:
    image = bench.dockerd.docker("images", "--quiet", "--no-trunc", "busybox:1").split()[0]

    async def scenario() -> None:
        async with bench.task(a_context(image=image)) as task:
            await task.prepare()

    run(scenario)


def test_bind_mount_of_a_missing_path_fails_when_the_container_is_created(bench: DockerHarness, run: Run) -> None:
    mount = Mount(type=MountType.BIND, source="/no/such/path", target="/data")

    async def scenario() -> None:
        async with bench.task(a_context(mounts=(mount,))) as task:
            with pytest.raises(TaskFault, match="/no/such/path") as raised:
                await task.prepare()
            assert raised.value.code == "agent.docker.create"

    run(scenario)


def test_host_mode_port_is_reachable_and_a_second_task_on_it_fails(bench: DockerHarness, run: Run) -> None:
    ports = {"ports": (Port(target=8080, published=free_port(), mode=PublishMode.HOST),)}
    serve = shell("while true; do echo hello | nc -l -p 8080; done")

    def answer() -> bytes:
        with socket.create_connection(("127.0.0.1", ports["ports"][0].published), 5) as connection:
            return connection.recv(100)

    async def scenario() -> None:
        async with bench.executor() as executor:
            first, second = (executor.controller(a_context(serve, task=ports)) for _ in range(2))
            await first.prepare()
            await first.start()
            assert await asyncio.to_thread(eventually, answer) == b"hello\n"
            await second.prepare()
            with pytest.raises(TaskFault, match=r"already (allocated|in use)") as raised:
                await second.start()
            assert (raised.value.code, raised.value.retry) == ("agent.docker.port_in_use", Retry.NEVER)

    run(scenario)


def test_published_port_is_free_as_soon_as_the_task_has_stopped(bench: DockerHarness, run: Run) -> None:
    ports = {"ports": (Port(target=8080, published=free_port()),)}

    async def scenario() -> None:
        async with bench.executor() as executor:
            for _ in range(3):
                task = executor.controller(a_context(task=ports))
                await task.prepare()
                await task.start()
                await task.stop()

    run(scenario)


def test_container_over_its_memory_limit_is_reported_as_oom_killed(bench: DockerHarness, run: Run) -> None:
    grow = shell("x=x; while true; do x=$x$x; done")

    async def scenario() -> None:
        async with bench.task(a_context(grow, task={"limits": Resources(memory_bytes=16 << 20)})) as task:
            await task.prepare()
            await task.start()
            ended = await task.wait()
            assert (ended.code, ended.oom) == (137, True)
            assert "out of memory" in ended.error

    run(scenario)


def check(line: str, **settings: int) -> Healthcheck:
    return Healthcheck(test=("CMD-SHELL", line), interval_ns=Duration(SECOND // 10), **settings)  # type: ignore[arg-type]


def test_docker_controller_start_waits_until_the_health_check_passes(bench: DockerHarness, run: Run) -> None:
    command = shell("usleep 300000; touch /tmp/up; sleep 1000")

    async def scenario() -> None:
        async with bench.task(a_context(command, healthcheck=check("test -e /tmp/up", retries=50))) as task:
            handle = await task.prepare()
            await task.start()
            assert bench.dockerd.inspect(handle.container_id)["State"]["Health"]["Status"] == "healthy"

    run(scenario)


def test_container_that_never_becomes_healthy_fails_with_the_health_check_output(bench: DockerHarness, run: Run) -> None:
    never = check("echo connection refused; exit 1", retries=2)

    async def scenario() -> None:
        async with bench.task(a_context(healthcheck=never)) as task:
            await task.prepare()
            with pytest.raises(TaskExitedError, match="unhealthy container: connection refused"):
                await task.start()
            assert await task.pid() == 0

    run(scenario)


def test_container_that_exits_before_it_is_healthy_fails_its_start(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.task(a_context(shell("exit 5"), healthcheck=check("false", start_period_ns=60 * SECOND))) as task:
            await task.prepare()
            with pytest.raises(TaskExitedError, match=r"non-zero exit \(5\)") as raised:
                await task.start()
            assert raised.value.exit.code == 5

    run(scenario)


def test_container_that_becomes_unhealthy_is_stopped_with_the_health_check_output(bench: DockerHarness, run: Run) -> None:
    turning = check("test -e /tmp/up || { echo lost it; exit 1; }", retries=1, start_period_ns=60 * SECOND)

    async def scenario() -> None:
        command = shell("trap 'exit 3' TERM; touch /tmp/up; sleep 1000000 & wait")
        async with bench.task(a_context(command, healthcheck=turning)) as task:
            handle = await task.prepare()
            await task.start()
            waiting = asyncio.ensure_future(task.wait())
            await asyncio.to_thread(bench.dockerd.docker, "exec", handle.container_id, "rm", "/tmp/up")
            assert (await waiting).error == "task: non-zero exit (3): unhealthy container: lost it"

    run(scenario)


def test_docker_controller_stop_sends_the_configured_stop_signal(bench: DockerHarness, run: Run) -> None:
    command = shell("trap 'exit 9' USR1; touch /tmp/up; sleep 1000000 & wait")
    context = a_context(command, stop_signal="SIGUSR1", healthcheck=check("test -e /tmp/up", retries=50))

    async def scenario() -> None:
        async with bench.task(context) as task:
            await task.prepare()
            await task.start()
            stopped = await task.stop()
            assert stopped is not None
            assert stopped.code == 9

    run(scenario)


def test_handler_that_removes_itself_no_longer_counts_after_the_stop_signal(bench: DockerHarness, run: Run) -> None:
    command = shell("trap 'trap - USR1' USR1; touch /tmp/up; while :; do sleep 0.05; done")  # as Node.js does for SIGTERM
    context = a_context(command, stop_signal="SIGUSR1", healthcheck=check("test -e /tmp/up", retries=50))

    async def scenario() -> None:
        async with bench.task(context) as task:
            await task.prepare()
            pid = (await task.start()).pid
            assert task.handles_stop_signal(pid)
            os.kill(pid, signal.SIGUSR1)
            async with asyncio.timeout(30):
                while task.handles_stop_signal(pid):
                    await asyncio.sleep(0.05)
            assert Path(f"/proc/{pid}").exists()

    run(scenario)


@pytest.mark.parametrize(
    ("extensions", "period"),
    [([], SECOND // 2), ([SECOND] * 100, SECOND), ([3600 * SECOND], SECOND // 2)],
    ids=["own", "longer", "taken back"],
)
def test_container_that_ignores_its_stop_signal_is_killed_after_the_grace_period(
    bench: DockerHarness, run: Run, extensions: list[int], period: int
) -> None:
    context = a_context(shell("trap '' TERM; sleep 1000"), stop_grace_ns=Duration(SECOND // 2))

    async def scenario() -> None:
        async with bench.task(context) as task:
            await task.prepare()
            await task.start()
            began = time.monotonic()
            granted = iter(extensions)
            stopped = await task.stop(StopTerms(extension=lambda: next(granted, 0)))
            assert stopped is not None
            assert (stopped.code, stopped.killed_after_ns) == (137, period)
            assert time.monotonic() - began >= period / SECOND

    run(scenario)


def test_docker_controller_stop_can_be_cancelled_and_repeated(bench: DockerHarness, run: Run) -> None:
    context = a_context(shell("trap '' TERM; sleep 1000"), stop_grace_ns=Duration(SECOND))

    async def scenario() -> None:
        async with bench.task(context) as task:
            await task.prepare()
            await task.start()
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(task.stop(), 0.2)
            stopped = await task.stop()
            assert stopped is not None
            assert stopped.code == 137

    run(scenario)


def test_docker_controller_stop_waits_for_a_cancelled_start_to_finish(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        for pause in (0.0, 0.01, 0.05):
            async with bench.task(a_context(stop_grace_ns=Duration(SECOND))) as task:
                await task.prepare()
                starting = asyncio.ensure_future(task.start())
                await asyncio.sleep(pause)
                starting.cancel()
                await asyncio.wait([starting])
                await task.stop()
                await task.remove()
        assert bench.containers() == []

    run(scenario)


def test_stopping_a_container_that_never_started_returns_no_exit_status(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.task(a_context()) as task:
            await task.prepare()
            assert await task.stop() is None

    run(scenario)


def test_container_gets_its_configs_and_secrets_and_secrets_are_never_written_to_disk(bench: DockerHarness, run: Run) -> None:
    def ref(target: str, digest: str, mode: int) -> FileRef:
        return FileRef(source="s", target=target, uid="65534", gid="65534", mode=mode, digest=BlobDigest(digest))

    context = a_context(
        shell("cat /run/secrets/key /etc/app.ini; stat -c '%a %u:%g' /run/secrets/key /etc/app.ini; echo x > /etc/app.ini"),
        user="65534:65534",
        files={"s1": b"swordfish\n", "c1": b"[app]\n"},
        secrets=(ref("key", "s1", 0o400),),
        configs=(ref("/etc/app.ini", "c1", 0o444),),
    )

    async def scenario() -> None:
        async with bench.task(context) as task:
            await task.prepare()
            await task.start()
            assert (await task.wait()).code == 1  # a read-only file
            lines = [line for stream, line in await read_log(task) if stream == "stdout"]
            assert lines == [b"swordfish", b"[app]", b"400 65534:65534", b"444 65534:65534"]
            assert not any(b"swordfish" in file.read_bytes() for file in bench.state_dir.rglob("*") if file.is_file())
            await task.remove()
            assert not bench.memory.exists()

    run(scenario)


def test_removing_a_task_keeps_named_volumes_and_deletes_anonymous_ones(bench: DockerHarness, run: Run) -> None:
    name = f"shop_{bench.state_dir.parent.name}"
    mounts = (Mount(type=MountType.VOLUME, source=name, target="/data"), Mount(type=MountType.VOLUME, target="/scratch"))

    async def scenario() -> None:
        async with bench.task(a_context(shell("cat /data/x; echo kept > /data/x"), mounts=mounts)) as task:
            await task.prepare()
            await task.start()
            await task.wait()
            await task.remove()
        async with bench.task(a_context(shell("cat /data/x"), mounts=mounts)) as task:
            await task.prepare()
            await task.start()
            await task.wait()
            assert await read_log(task) == [("stdout", b"kept")]
            await task.remove()
        assert bench.dockerd.docker("volume", "ls", "--quiet").split() == [name]

    try:
        run(scenario)
    finally:
        bench.dockerd.docker("volume", "rm", "--force", name)


def test_container_logs_separate_stdout_from_stderr_and_keep_long_lines_whole(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.task(a_context(shell("echo one; echo two >&2; head -c 40000 /dev/zero | tr '\\0' x; echo"))) as task:
            await task.prepare()
            await task.start()
            await task.wait()
            lines = await read_log(task)
            assert [line for stream, line in lines if stream == "stdout"] == [b"one", b"x" * 40000]
            assert [line for stream, line in lines if stream == "stderr"] == [b"two"]
            assert len([line async for block in task.logs(follow=False, tail=1, since=0) for line in block]) == 1  # type: ignore[arg-type]

    run(scenario)


def test_last_lines_of_an_exited_container_are_complete_without_a_request_to_docker(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.task(a_context(shell("trap 'seq 2000; printf last; exit 3' TERM; sleep 1000000 & wait"))) as task:
            await task.prepare()
            await task.start()
            await wait_for_signal_handler(task)
            await task.stop()
            task._engine = None
            try:
                lines = [line.line async for block in task.logs(follow=False, tail=2, since=0) for line in block]
            finally:
                task._engine = task._host.engine
            assert lines == [b"2000", b"last"]

    run(scenario)


def test_following_container_logs_continues_until_the_task_exits(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        command = shell("trap 'echo last; exit 0' TERM; echo first; sleep 1000000 & wait")
        async with bench.task(a_context(command)) as task:
            await task.prepare()
            following = task.logs(follow=True, tail=-1, since=0)  # type: ignore[arg-type]
            first = asyncio.ensure_future(anext(following))
            await task.start()
            assert [line.line for line in await first] == [b"first"]
            await task.stop()
            assert [line.line async for block in following for line in block] == [b"last"]

    run(scenario)


def test_closing_a_followed_container_log_frees_its_thread(bench: DockerHarness, run: Run) -> None:
    async def scenario() -> None:
        async with bench.task(a_context(shell("while true; do echo line; done"))) as task:
            await task.prepare()
            await task.start()
            for _ in range(LANE_THREADS[Lane.LOGS] + 2):
                following = task.logs(follow=True, tail=-1, since=0)  # type: ignore[arg-type]
                assert (await anext(following))[0].line == b"line"
                await following.aclose()  # type: ignore[attr-defined]

    run(scenario)


def test_docker_executor_runs_many_tasks_concurrently(bench: DockerHarness, run: Run) -> None:
    async def life(executor: object, context: object) -> int:
        task = executor.controller(context)  # type: ignore[attr-defined]
        await task.prepare()
        await task.start()
        await wait_for_signal_handler(task)
        ended = await task.stop()
        await task.remove()
        return int(ended.code)

    async def scenario() -> None:
        async with bench.executor() as executor:
            codes = await asyncio.gather(*(life(executor, a_context(SERVING)) for _ in range(12)))
            assert set(codes) == {0}
            assert await executor.known_tasks() == ()

    run(scenario)


def eventually(answer: Callable[[], bytes]) -> bytes:
    """Return the first non-empty response, retrying connection errors for up to five seconds."""
    deadline = time.monotonic() + 5
    while True:
        try:
            if response := answer():
                return response
        except OSError, urllib.error.URLError:
            pass
        assert time.monotonic() < deadline, "no answer"
        time.sleep(0.05)


def test_paused_container_stops_writing_to_its_volume_until_it_is_resumed(bench: DockerHarness, run: Run) -> None:
    mount = Mount(type=MountType.VOLUME, source="paused_data", target="/data")
    context = a_context(
        shell("while :; do date >> /data/file; sleep 0.01; done"), mounts=(mount,), stop_grace_ns=Duration(SECOND)
    )

    async def scenario() -> None:
        async with bench.executor() as executor:
            task = executor.controller(context)
            assert await executor.volumes.volume_folder("paused_data") is None
            await task.prepare()
            await task.start()
            folder = await executor.volumes.volume_folder("paused_data")
            assert folder is not None
            file = folder / "file"
            while not file.exists():
                await asyncio.sleep(0.01)
            await task.pause()
            size = file.stat().st_size
            await asyncio.sleep(0.2)
            assert file.stat().st_size == size
            await task.resume()
            await task.resume()
            while file.stat().st_size == size:
                await asyncio.sleep(0.01)
            await task.pause()
            assert await task.stop() is not None, "a paused container can be stopped"
            await task.remove()
            await executor.volumes.remove_volume("paused_data")

    run(scenario)


def test_a_task_knows_its_kept_volumes_including_those_of_its_image(bench: DockerHarness, run: Run) -> None:
    context, docker = a_context(shell("true"), mounts=(Mount(type=MountType.VOLUME, target="/own"),)), bench.dockerd.docker
    base = docker("create", context.spec.container.image, "true").strip()
    docker("commit", "--change", "VOLUME /declared/", base, "with-volume")
    docker("rm", base)
    container = structs.replace(context.spec.container, image="with-volume")
    context = dataclasses.replace(context, spec=structs.replace(context.spec, container=container, lifecycle=Lifecycle.COMPOSE))

    async def scenario() -> None:
        async with bench.task(context) as task:
            await task.prepare()
            assert await task.volume_targets() == ("/declared", "/own")
            await task.remove()

    try:
        run(scenario)
    finally:
        docker("volume", "rm", "--force", *(kept_volume(context, target, None) for target in ("/declared", "/own")))
        docker("image", "rm", "with-volume")
