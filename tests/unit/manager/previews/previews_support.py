"""A source with previews on a loopback forge."""

from types import SimpleNamespace

from msgspec.structs import replace

from stackd.api.control.previews import SET_PREVIEWS, SetPreviewsRequest
from stackd.base.time import HOUR
from stackd.engine.admit.inputs import PutSource
from stackd.engine.state.sources.previews import previews_of
from stackd.engine.state.values import SYSTEM
from stackd.manager.previews.controller import PullRequestPreviews
from tests.support.builders.live_manager import ANN, at_once
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.servers.forge import TOKEN

SETTINGS = "environments: {preview: {}}\n"


class Repository:
    """The source `main`, which deploys `shop` and has previews."""

    def __init__(self, manager, forge):
        self.manager = manager
        self.forge = forge
        self.now = 0
        self.change_leader()

    async def start(self, *numbers, **settings):
        self.main = await PlannedSource(self.manager).add(f"{self.forge.address}/acme/old.git")
        await self.main.push({"shop.yaml": app()})
        await self.set(hosts=("pr-{number}.example.org",), forge=self.forge.kind, token=TOKEN, **settings)
        await self.open(*numbers)
        return self

    def change_leader(self):
        self.loop = PullRequestPreviews(self.manager.writer, self.manager.key, SimpleNamespace(now=lambda: self.now), at_once)

    async def call(self, method, request):
        return await self.manager.calls.call(method, request, ANN)

    async def set(self, **settings):
        return await self.call(SET_PREVIEWS, SetPreviewsRequest(source="main", **settings))

    async def update(self, name="main", **fields):
        source = replace(self.manager.view.sources[name], **fields)
        await self.manager.writer.execute(PutSource(source=source, principal=SYSTEM, with_credentials=True))

    async def open(self, *numbers):
        for number in numbers:
            self.forge.open(number, f"change-{number}", "a" * 40)
        return await self.poll()

    async def poll(self, delay=HOUR):
        self.now += delay
        await self.loop.update("main")
        return sorted(previews_of(self.manager.view, "main"))

    def branch(self, number, stack=None, settings=""):
        branch = PlannedSource(self.manager, f"main-pr-{number}")
        branch.commit({"shop.yaml": stack or app(), ".stackd.yaml": SETTINGS + settings})
        return branch

    def comment(self, number):
        _, own = self.forge.comments[number]
        return own["body"]

    @property
    def stacks(self):
        return sorted(stack.name for stack in self.manager.view.stacks.values())
