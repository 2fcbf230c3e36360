"""A simulated shop whose hosts know which images have started."""

import asyncio
import json

from tests.released.untidy.cluster import Program, ProgramCluster
from tests.support.simulator.host import ImageBehaviour
from tests.support.simulator.loop import run

PATH = "/var/lib/postgresql/data"
NFS = {"driver_opts": {"type": "nfs", "o": "addr=192.0.2.5,rw", "device": ":/export/db"}}
NOWHERE = {"deploy": {"placement": {"constraints": ["node.labels.typo == true"]}}}

BEHAVIOURS = {
    "crashes": ImageBehaviour(exits_after=1, exit_code=1),
    "missing": ImageBehaviour(missing=True),
    "completes": ImageBehaviour(exits_after=0.5),
}

MOUNTS = {
    "volume": (f"data:{PATH}", {"name": "shop_data"}),
    "file server": (f"data:{PATH}", NFS),
    "plugin": (f"data:{PATH}", {"name": "shop_data", "driver": "rexray"}),
    "host folder": (f"/srv/db:{PATH}", {}),
    "anonymous volume": (PATH, {}),
}
NAMED_MOUNTS = [kind for kind in MOUNTS if kind != "anonymous volume"]


class Shop(ProgramCluster):
    """The last word of an image's tag says what it does."""

    def __init__(self, kind, dialect, nodes):
        super().__init__(dict.fromkeys(("db", "app", "tool"), Program()), nodes=nodes)
        self.mount, self._volume = MOUNTS[kind]
        self._top = {"dialect": dialect}
        self.started = []
        for node in self.simulated.nodes:
            node.host.behaviour_of = lambda image: BEHAVIOURS.get(image.rpartition("-")[2], ImageBehaviour())
            node.host.watchers.append(lambda _, container: self.started.append(container.image))

    def db(self, image, **keys):
        return {"image": image, "volumes": [self.mount], **keys}

    async def apply(self, *options, **services):
        """Apply the stack `shop`, let its consequences settle, and return the command."""
        return await self.apply_stacks({"shop": services}, *options)

    async def apply_stacks(self, stacks, *options):
        arguments = []
        for name, services in stacks.items():
            common = {"restart": "always", "x-stackd": {"update": {"progress_deadline": "20s"}}}
            services = {key: {"image": given} if isinstance(given, str) else given for key, given in services.items()}
            services = {key: given if "mode" in given.get("deploy", {}) else common | given for key, given in services.items()}
            path = self._file.parent / "stacks" / name / "stack.yaml"
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(json.dumps({"x-stackd": self._top, "services": services, "volumes": {"data": self._volume}}))
            arguments += ["-f", str(path)]
        if len(stacks) > 1:
            arguments = ["-f", str(self._file.parent / "stacks")]
        command = await self.run("apply", *arguments, "--yes", *options)
        await asyncio.sleep(40)
        return command

    def images(self):
        return sorted(process.container.image for process in self.processes())

    def starts_since(self, image):
        return self.started[self.started.index(image) :]


def play(story, kind="volume", dialect="compose", nodes=1):
    async def main():
        async with Shop(kind, dialect, nodes).running() as shop:
            await story(shop)

    run(main())
