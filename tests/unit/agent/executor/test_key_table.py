"""The table of stack file keys is complete and matches the manual. `tests/integration/keys` checks that it is true."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from stackd.base.records import Record
from stackd.spec import stack
from tests.support.contracts.key_table import Inspect, Limit, Network, Planned, Probe, keys, render_table

TABLE = keys(Path("/host"))
DOCUMENT = Path(stack.__file__).parents[3] / "docs/specification/nodes.md"

RECORDS: tuple[type[Record], ...] = (
    stack.ContainerSpec,
    stack.TaskSpec,
    stack.Mount,
    stack.FileRef,
    stack.Healthcheck,
    stack.Resources,
    stack.GenericResource,
    stack.Ulimit,
    stack.Device,
    stack.LogDriver,
    stack.CredentialSpec,
    stack.Port,
    stack.NetworkAttachment,
    stack.NetworkSpec,
    stack.Pool,
)
"""The spec types that reach an executor. Restart policies and placement are handled by the decision engine instead."""


FOLLOWS = {"ContainerSpec.digest", "ContainerSpec.local_ids", "ContainerSpec.attached", "TaskSpec.commit"}
"""Fields that no stack file sets: they come from the image, from `stackd run` and from the commit."""


@pytest.mark.parametrize("record", RECORDS, ids=lambda record: record.__name__)
def test_table_of_supported_settings_lists_every_spec_field_that_reaches_an_executor(record: type[Record]) -> None:
    fields = {f"{record.__name__}.{field.name}" for field in msgspec.structs.fields(record)} - FOLLOWS
    listed = {key.field for key in TABLE if key.field.startswith(f"{record.__name__}.")}
    assert listed == fields


def test_table_of_supported_settings_lists_every_mount_type() -> None:
    kinds = {key.written.partition(": ")[2] for key in TABLE if key.field == "Mount.type"}
    assert kinds == {kind.value for kind in stack.MountType}


def test_table_of_supported_settings_uses_only_checks_that_each_executor_can_run() -> None:
    """The Docker executor has no plan, and the process executor has no inspect data."""
    assert not [key.field for key in TABLE if isinstance(key.docker, Planned | Limit)]
    assert not [key.field for key in TABLE if isinstance(key.process, Inspect | Network)]


def test_every_tested_group_in_the_table_of_supported_settings_deploys_a_setting() -> None:
    """A probe without its own value checks a setting that another key of its group deploys."""
    deployed = {key.group for key in TABLE if key.container or key.task or key.network}
    assert {key.group for key in TABLE if isinstance(key.docker, Probe) or isinstance(key.process, Probe)} <= deployed


def test_executor_documentation_contains_the_current_table_of_supported_settings() -> None:
    """To update the documentation, print `page(keys(Path("/host")))` from `tests.support.contracts.key_table`."""
    assert render_table(TABLE) in DOCUMENT.read_text()
