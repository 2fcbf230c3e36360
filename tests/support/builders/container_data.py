"""Findings of data in containers, for tests with a `LiveManager`."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel, ReportTasks
from stackd.engine.state.nodes.features import SPEC_FEATURES
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.layers import DataFolder
from tests.support.builders.live_manager import NODE, LiveManager

UPLOADS = DataFolder(path="/app/uploads", has_uploads=True)
DATABASE = DataFolder(path="/var/shop", has_database=True, database="/var/shop/orders.db")
BESIDE_CODE = DataFolder(path="/app", has_database=True, has_program=True, database="/app/shop.db")

QUESTION = "volume.files_dropped"


async def upgrade_node(manager: LiveManager, *features: str) -> None:
    """Give the cluster and its node this release's features, so that a finding can also end."""
    registration = manager.registration()
    description = replace(registration.description, features=(*SPEC_FEATURES.values(), *features))
    await manager.submit(RaiseLevel(level=FEATURE_LEVEL), replace(registration, description=description))


async def report_running(manager: LiveManager, name: str = "shop_web", **fields: object) -> None:
    """Have the node report new details of a service's running tasks."""
    statuses = (manager.view.status_of(task.id) for task in manager.tasks(name))
    running = tuple(replace(status, **fields) for status in statuses if status.state is TaskState.RUNNING)
    assert running
    await manager.submit(ReportTasks(node_id=NODE, statuses=running))


async def write_data(manager: LiveManager, *folders: DataFolder, name: str = "shop_web") -> None:
    """Let a service's release end, and its tasks write data into their containers."""
    await asyncio.sleep(60)
    await report_running(manager, name, outside_data=folders or (DATABASE,))
