"""Tests of merging a service's container spec with its image's configuration."""

from __future__ import annotations

from stackd.agent.executor.process.plan.image_defaults import with_image_defaults
from stackd.base.time import SECOND, Duration
from stackd.images.model import ImageSettings
from stackd.spec.stack import ContainerSpec, Healthcheck, Mount, MountType

IMAGE = ImageSettings(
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
    return with_image_defaults(ContainerSpec(image="app:1", **container), IMAGE)


def test_image_defaults_apply_when_the_service_sets_nothing() -> None:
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


def test_service_command_overrides_the_image_cmd_and_keeps_its_entrypoint() -> None:
    found = with_image(command=("other",))
    assert (found.entrypoint, found.command) == (("/entry",), ("other",))


def test_service_entrypoint_discards_the_image_cmd() -> None:
    found = with_image(entrypoint=("/own",))
    assert (found.entrypoint, found.command) == (("/own",), None)
    assert with_image(entrypoint=("/own",), command=("x",)).command == ("x",)


def test_service_user_env_workdir_and_stop_signal_override_the_image() -> None:
    found = with_image(user="0", working_dir="/own", stop_signal="SIGINT", env=("COLOUR=blue", "PATH"))
    assert (found.user, found.working_dir, found.stop_signal) == ("0", "/own", "SIGINT")
    assert found.env == ("PATH=/opt/bin", "COLOUR=red", "COLOUR=blue", "PATH")


def test_service_mount_replaces_the_image_volume_at_the_same_path() -> None:
    own = Mount(type=MountType.TMPFS, target="/data")
    assert [mount.target for mount in with_image(mounts=(own,)).mounts] == ["/data", "/logs"]


def test_health_check_fields_are_merged_from_the_service_and_the_image() -> None:
    slower = with_image(healthcheck=Healthcheck(test=(), interval_ns=Duration(9 * SECOND))).healthcheck
    assert slower == Healthcheck(test=("CMD", "ask"), interval_ns=Duration(9 * SECOND), retries=7)
    off = with_image(healthcheck=Healthcheck(test=("NONE",))).healthcheck
    assert off is not None
    assert off.test == ("NONE",)
