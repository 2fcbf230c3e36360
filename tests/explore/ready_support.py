"""A simulated site whose programs answer the requests of its node."""

import asyncio

from stackd.engine.slots.routes.request_waits import takes_traffic_on_all_ports
from stackd.engine.state.values.ready_checks import ReadyAnswer
from tests.released.untidy.cluster import Program, ProgramCluster

PROGRAMS = {
    **dict.fromkeys(("app", "errors", "hangs", "warms", "relapses", "proxy"), Program(ports=(8000,))),
    "slow": Program(ports=(8000,), load_seconds=100),
    "worker": Program(),
}
WARM_UP_SECONDS = 40


class Site(ProgramCluster):
    """`errors` answers 500, `warms` at first, and `relapses` after 2 s. `proxy` answers 502 unless a task of `back` works."""

    def __init__(self):
        super().__init__(PROGRAMS, nodes=1)
        self.has_outage = False
        self.answer_seconds = 0.01
        self.requests = []
        self.seen = set()

    def status_of(self, process):
        program = process.container.image.partition(":")[0]
        if program == "hangs" or not self.is_working(process):
            return 0
        if program == "proxy":
            return 200 if 200 in map(self.status_of, self.serving("back")) else 502
        if program == "relapses" and self.now() > process.started_at + 2:
            return 500
        is_cold = program == "warms" and self.now() < process.started_at + WARM_UP_SECONDS
        return 500 if program == "errors" or is_cold or self.has_outage else 200

    async def ask(self, controller, _handle, request, _addresses):
        process = self._processes[controller._context.id]
        self.requests.append((process.service, request))
        status = self.status_of(process)
        if status == 500:
            process.container.lines.append((self.simulated.view.now, b"KeyError: 'SECRET_KEY'"))
        await asyncio.sleep(30 if process.container.image.startswith("hangs") else self.answer_seconds)
        return ReadyAnswer(path=request.path, asked_at=request.asked_at, status=status, error="" if status else "no response")

    def of(self, name):
        return [process for process in self.processes() if process.service == f"shop_{name}"]

    def images(self, name="web"):
        return [process.container.image for process in self.of(name)]

    def serving(self, name):
        view = self.simulated.view
        return [
            process for process in self.of(name) if takes_traffic_on_all_ports(view, view.tasks.get(process.container.task_id))
        ]

    async def until_serving(self, name, image):
        async with asyncio.timeout(60):
            while not (found := [process for process in self.serving(name) if process.container.image == image]):
                await asyncio.sleep(0.05)
        return found[0]

    async def visit(self):
        while True:
            self.seen.update(map(self.status_of, self.serving("web")))
            await asyncio.sleep(0.25)

    async def expect(self, code, command):
        began = self.now()
        result = await command
        assert result.exit_code == code, result.output
        result.seconds = self.now() - began
        return result

    async def apply(self, text, *options, code=0):
        return await self.expect(code, self.run_on_file("apply", text, "--yes", *options))
