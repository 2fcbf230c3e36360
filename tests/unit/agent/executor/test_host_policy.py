"""Enforcement of the host access policy on the node."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from stackd.agent.executor.host_policy import check_host_access
from stackd.agent.executor.templates import expand_templates
from stackd.base.errors import TaskFault
from stackd.engine.state.values import NodeDescription
from stackd.spec.stack import Mount, MountType
from tests.support.builders.docker import a_context

NODE = NodeDescription(hostname="host-1")


class Host:
    """A host with an allowed directory, a forbidden directory, and the daemon's data directory."""

    def __init__(self, root: Path) -> None:
        self.open, self.closed, self.data = root / "open", root / "closed", root / "lib" / "stackd"
        for folder in (self.open / "app", self.closed, self.data):
            folder.mkdir(parents=True)

    def check(self, source: Path | str, *allowed: Path | str, labels: tuple[tuple[str, str], ...] = (), **fields: Any) -> None:
        mount = Mount(type=MountType.BIND, source=str(source), target="/there")
        context = a_context(mounts=(mount,), **fields)
        rights = tuple(map(str, allowed or (self.open,)))
        assignment = msgspec.structs.replace(context.assignment, allowed=rights, service_labels=labels)
        asyncio.run(check_host_access(expand_templates(replace(context, assignment=assignment), NODE), self.data))


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


def test_bind_mount_inside_an_allowlisted_directory_is_allowed(host: Host) -> None:
    host.check(host.open / "app")
    host.check(host.open / "not there yet")


def test_bind_mount_allowlist_is_checked_against_the_target_of_a_symlink(host: Host) -> None:
    (host.open / "inside").symlink_to(host.open / "app")
    (host.open / "outside").symlink_to(host.closed)
    host.check(host.open / "inside")
    with pytest.raises(TaskFault, match=f"outside, which resolves to {host.closed}"):
        host.check(host.open / "outside")


def test_bind_mount_allowlist_resolves_a_listed_path_that_is_a_symlink(host: Host) -> None:
    link = host.closed / "link"
    link.symlink_to(host.open)
    host.check(link / "app", link)


def test_bind_mount_allowlist_ignores_a_listed_symlink_that_a_task_could_have_created(host: Host) -> None:
    (host.open / "mine").symlink_to("/")
    with pytest.raises(TaskFault):
        host.check(host.closed, host.open, host.open / "mine")


def test_templated_bind_mount_that_escapes_the_allowlisted_directory_is_rejected(host: Host) -> None:
    path = f"{host.open}/{{{{.Service.Labels.where}}}}"
    host.check(path, labels=(("where", "app"),))
    with pytest.raises(TaskFault):
        host.check(path, labels=(("where", "../closed"),))


@pytest.mark.parametrize("folder", ["", "lib", "lib/stackd", "lib/stackd/tls"])
def test_no_allowlisted_path_permits_mounting_the_daemons_data_directory(host: Host, tmp_path: Path, folder: str) -> None:
    host.check(host.closed, "/")
    with pytest.raises(TaskFault, match="overlaps stackd's data directory"):
        host.check(tmp_path / folder, "/")
    host.check(tmp_path / folder, "host")


def test_privileged_container_is_rejected_if_its_deployer_may_use_only_allowlisted_paths(host: Host) -> None:
    with pytest.raises(TaskFault, match="requests privileged mode"):
        host.check(host.open, privileged=True)


def test_tasks_api_socket_needs_the_same_permission_as_the_engines_socket(host: Host) -> None:
    host.check(host.data / "task-api/docker.sock", "/var/run/docker.sock")
    with pytest.raises(TaskFault):
        host.check(host.data / "task-api/docker.sock", host.data)
