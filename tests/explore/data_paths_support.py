"""Helpers that `test_data_paths.py` shares with other tests."""

import asyncio
import shlex

from stackd.engine.state.sources.reasons import sync_error
from tests.explore import virtual_cli
from tests.explore.hints.server import Server
from tests.explore.world import Command


def db(image, *volumes, name="db", **keys):
    return {name: {"image": image, "volumes": list(volumes), "restart": "always", **keys}}


class Shop(Server):
    dialect = "compose"

    async def release(self, services, **options):
        """Deploy the services, and return True if that has touched a task."""
        before = self.tasks()
        await self.deploy(extension={"dialect": self.dialect}, **options, **services)
        return self.tasks() != before

    def tasks(self):
        return {task: container.volumes for task, container in self.host.containers.items() if container.running}

    def fill(self):
        for volume in self.host.volumes.values():
            volume.rows = (1,)
            volume.file = "files/rows"

    def rows(self):
        return [self.host.volumes[name].rows for names in self.tasks().values() for name in names]

    async def wait_message(self):
        await asyncio.sleep(1)
        return sync_error(self.cluster.view.source_statuses.get("main")).message

    async def output(self, line):
        command = Command(tuple(shlex.split(line)))
        await virtual_cli.run_command(command, self)
        return command.exit_code, " ".join(command.output.split())
