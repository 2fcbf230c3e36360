"""Tests of the host access that task specs request, and of allowlist matching."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.engine.state.host_policy import (
    DATA_FOLDERS,
    denied_access,
    format_allowlist,
    host_access_of,
    is_within,
    normalize_entry,
)
from stackd.spec.stack import ContainerSpec, Device, Mount, MountType, NetworkAttachment, TaskSpec


def requested_access(**container: Any) -> list[tuple[str, str]]:
    """Return the stack file key and host path of each host access that a container spec requests."""
    return [(access.key, access.path) for access in host_access_of(TaskSpec(container=ContainerSpec(image="app", **container)))]


def bound(source: str, **fields: Any) -> Mount:
    return Mount(type=MountType.BIND, source=source, target="/there", **fields)


def volume(**options: str) -> Mount:
    return Mount(type=MountType.VOLUME, source="data", target="/there", driver_options=tuple(sorted(options.items())))


def test_ordinary_container_needs_no_permission_for_host_resources() -> None:
    mounts = (volume(), Mount(type=MountType.TMPFS, target="/run"), Mount(type=MountType.IMAGE, source="app", target="/app"))
    options = ("no-new-privileges:true", "seccomp=builtin")
    assert requested_access(mounts=mounts, cap_add=("CAP_NET_BIND_SERVICE",), security_options=options, runtime="nvidia") == []


@pytest.mark.parametrize(
    ("mount", "path"),
    [
        (bound("/srv/data"), "/srv/data"),
        (Mount(type=MountType.VOLUME, source="/etc", target="/there", create_host_path=True), "/etc"),
        (volume(type="none", o="rw,bind", device="/etc"), "/etc"),
        (volume(type="nfs", o="bind", device="/etc"), "/etc"),
        (volume(type="ext4", device="/dev/sda1"), "/dev/sda1"),
        (volume(type="overlay", device="overlay", o="lowerdir=/etc:/usr"), ""),
    ],
)
def test_mount_that_exposes_host_files_needs_permission(mount: Mount, path: str) -> None:
    assert requested_access(mounts=(mount,)) == [("volumes./there", path)]


@pytest.mark.parametrize(
    "options",
    [
        {"type": "nfs", "o": "addr=10.0.0.5,rw", "device": ":/export"},
        {"type": "cifs", "o": "username=app", "device": "//files/data"},
        {"type": "tmpfs", "device": "tmpfs", "o": "size=64m"},
    ],
)
def test_remote_and_tmpfs_volumes_need_no_permission_for_host_resources(options: dict[str, str]) -> None:
    assert requested_access(mounts=(volume(**options),)) == []


def test_read_only_mount_of_etc_localtime_needs_no_permission() -> None:
    assert requested_access(mounts=(bound("/etc/localtime", read_only=True),)) == []
    assert requested_access(mounts=(bound("/etc/localtime"),)) == [("volumes./there", "/etc/localtime")]


@pytest.mark.parametrize(
    ("settings", "key"),
    [
        ({"privileged": True}, "privileged"),
        ({"cap_add": ("CAP_CHOWN", "CAP_SYS_ADMIN")}, "cap_add.SYS_ADMIN"),
        ({"cap_add": ("ALL",)}, "cap_add.ALL"),
        ({"security_options": ("seccomp:unconfined",)}, "security_opt.seccomp:unconfined"),
        ({"security_options": ("label=disable",)}, "security_opt.label=disable"),
    ],
)
def test_container_privileges_need_the_unrestricted_allowlist_entry_and_not_just_a_path(
    settings: dict[str, Any], key: str
) -> None:
    assert requested_access(**settings) == [(key, "")]
    requests = list(host_access_of(TaskSpec(container=ContainerSpec(image="app", **settings))))
    assert denied_access(requests, ("/",)) == requests
    assert denied_access(requests, ("/srv", "host")) == []


def test_using_the_host_network_needs_permission() -> None:
    spec = TaskSpec(container=ContainerSpec(image="app"), networks=(NetworkAttachment(network="host"),))
    assert [access.key for access in host_access_of(spec)] == ["networks"]


def test_allowlist_path_covers_its_subpaths_but_not_its_siblings() -> None:
    spec = TaskSpec(
        container=ContainerSpec(
            image="app",
            mounts=tuple(map(bound, ("/srv", "/srv/a/b", "/srv2", "/srv/../etc", "/"))),
            devices=(Device(source="/dev/dri/card0", target="/dev/dri/card0"),),
        )
    )
    assert [access.path for access in denied_access(host_access_of(spec), (*DATA_FOLDERS, "/dev/dri"))] == [
        "/srv2",
        "/srv/../etc",
        "/",
    ]


def test_allowlist_entry_for_the_root_directory_covers_only_absolute_paths() -> None:
    assert is_within("/etc", "/")
    assert not is_within("", "/")
    assert not is_within("etc", "/")


def test_allowlist_entries_are_normalized() -> None:
    assert [normalize_entry(text) for text in ("host", "//srv//a/", "/srv/../data", "/")] == ["host", "/srv/a", "/data", "/"]


@pytest.mark.parametrize("text", ["", "srv", "./srv", "Host", "~/x", "/srv\n/etc", "/srv\x1b[2J"])
def test_invalid_allowlist_entry_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="is neither an absolute path"):
        normalize_entry(text)


def test_allowlist_is_formatted_for_display() -> None:
    assert [format_allowlist(one) for one in (("/srv", "host"), ("/mnt", "/srv"), ())] == [
        "everything",
        "/mnt, /srv",
        "nothing",
    ]
