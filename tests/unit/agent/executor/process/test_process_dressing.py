"""What runs where both a service and its image say something."""

from __future__ import annotations

from stackd.agent.executor.process.plan.image_defaults import dressed
from stackd.base.time import SECOND, Duration
from stackd.images.model import Settings
from stackd.spec.stack import ContainerSpec, Healthcheck, Mount, MountType

IMAGE = Settings(
    entrypoint=("/entry",),
    command=("serve",),
    env=("PATH=/opt/bin", "COLOUR=red"),
    user="web",
    working_dir="/srv",
    volumes=("/data/", "/logs", "relative"),
    healthcheck=Healthcheck(test=("CMD", "ask"), interval_ns=Duration(5 * SECOND), retries=7),
    stop_signal="SIGQUIT",
)


def with_image(**container: object) -> ContainerSpec:
    return dressed(ContainerSpec(image="app:1", **container), IMAGE)


def test_an_image_runs_as_it_says_where_the_service_says_nothing() -> None:
    assert with_image() == ContainerSpec(
        image="app:1",
        entrypoint=("/entry",),
        command=("serve",),
        env=("PATH=/opt/bin", "COLOUR=red"),
        user="web",
        working_dir="/srv",
        healthcheck=IMAGE.healthcheck,
        stop_signal="SIGQUIT",
        mounts=(Mount(type=MountType.VOLUME, target="/data"), Mount(type=MountType.VOLUME, target="/logs")),
    )


def test_a_command_replaces_the_images_and_keeps_its_entrypoint() -> None:
    found = with_image(command=("other",))
    assert (found.entrypoint, found.command) == (("/entry",), ("other",))


def test_an_entrypoint_takes_the_images_command_away() -> None:
    found = with_image(entrypoint=("/own",))
    assert (found.entrypoint, found.command) == (("/own",), None)
    assert with_image(entrypoint=("/own",), command=("x",)).command == ("x",)


def test_what_the_service_says_of_itself_counts() -> None:
    found = with_image(user="0", working_dir="/own", stop_signal="SIGINT", env=("COLOUR=blue", "PATH"))
    assert (found.user, found.working_dir, found.stop_signal) == ("0", "/own", "SIGINT")
    assert found.env == ("PATH=/opt/bin", "COLOUR=red", "COLOUR=blue", "PATH")


def test_a_mount_of_the_service_takes_the_place_of_the_images_volume() -> None:
    own = Mount(type=MountType.TMPFS, target="/data")
    assert [mount.target for mount in with_image(mounts=(own,)).mounts] == ["/data", "/logs"]


def test_times_of_a_health_check_may_come_from_either() -> None:
    slower = with_image(healthcheck=Healthcheck(test=(), interval_ns=Duration(9 * SECOND))).healthcheck
    assert slower == Healthcheck(test=("CMD", "ask"), interval_ns=Duration(9 * SECOND), retries=7)
    off = with_image(healthcheck=Healthcheck(test=("NONE",))).healthcheck
    assert off is not None
    assert off.test == ("NONE",)
