"""What a real container runtime reports, and the simulator's doesn't: checks, kills, limits, volume options and links."""

import asyncio
from dataclasses import replace

from stackd.agent.executor.base import Startup
from tests.support.simulator.executor import FakeController, FakeVolumes

HUNGRY_IMAGE = "web:hungry"
NEEDED_BYTES = 100 * 1024**2
"""Below this limit, HUNGRY_IMAGE loses a worker process."""

WRONG_CHECK = "curl"
LINK = "/srv/link"
REAL_PATH = "/mnt/uploads"


def replacements():
    """Return the names to patch for one server. Its kernel can't limit CPUs."""
    first_options = {}

    class Controller(FakeController):
        async def start(self, *arguments, **keywords):
            spec = self._context.spec
            if self._has_wrong_check():
                self._behaviour = replace(self._behaviour, start_seconds=1e6)
            mismatched = tuple(
                mount.source
                for mount in spec.container.mounts
                if first_options.setdefault(mount.source, mount.driver_options) != mount.driver_options
            )
            handle = await super().start(*arguments, **keywords)
            return replace(handle, mismatched_volumes=mismatched, unenforced_limits=("cpus",) if spec.limits.nano_cpus else ())

        async def startup(self):
            if self._has_wrong_check():
                return Startup(await self.pid(), f"{WRONG_CHECK}: not found")
            return None

        async def wait(self, on_oom_kills=None):
            spec = self._context.spec
            if spec.container.image == HUNGRY_IMAGE and 0 < spec.limits.memory_bytes < NEEDED_BYTES:
                asyncio.get_running_loop().call_soon(on_oom_kills, 1)
            return await super().wait(on_oom_kills)

        def _has_wrong_check(self):
            check = self._context.spec.container.healthcheck
            return check is not None and WRONG_CHECK in check.test

    return {
        "tests.support.simulator.executor.FakeController": Controller,
        "tests.support.simulator.executor.FakeVolumes": _Volumes,
    }


class _Volumes(FakeVolumes):
    async def find_folder(self, path):
        found = await super().find_folder(path)
        return found._replace(real_path=REAL_PATH) if path == LINK else found
