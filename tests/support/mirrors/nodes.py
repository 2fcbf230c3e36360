"""Nodes whose real loops for mirrors run on the model of DRBD, with a leader that applies the rules."""

from __future__ import annotations

import asyncio
import errno
import threading
from collections import defaultdict
from contextlib import asynccontextmanager

from msgspec.structs import replace

from stackd.agent.mirrors.next_action import Action, may_start_task
from stackd.agent.mirrors.node import Kernel, NodeMirrors
from stackd.agent.mirrors.table import Contents
from stackd.api.agent.mirrors import MirrorAssignments
from stackd.api.rpc.stream import memory_pair
from stackd.drbd.device import Look
from stackd.engine.mirrors.rules import Wishes, first_order, next_order
from stackd.engine.state.values.mirrors import MirrorAssignment
from tests.support.mirrors import kernel

NAME = "m1"
SIZE = 1000


async def until(condition, seconds=20):
    async with asyncio.timeout(seconds):
        while not condition():
            await asyncio.sleep(0.005)


class ModelDevice:
    """Stands for `Device` and its files. A call waits while it is in `node.held`, and fails while it is in `node.failing`."""

    def __init__(self, node, directory):
        self.files = self
        self.directory = directory
        self.root = directory / "root"
        self._node = node

    def _call(self, name, action=None, size_bytes=0):
        node = self._node
        node.calls.append(name)
        if name in node.held:
            assert node.held[name].wait(60)
        if name in node.failing:
            raise OSError(errno.EIO, "planted")
        if action is not None:
            peer = 1 - node.number
            node.pair.change(lambda hosts: kernel.perform(hosts, node.number, action, size_bytes=size_bytes, peer=peer))

    def look(self):
        return Look(replace(kernel.look(self._node.host), has_users=False), self._node.reserved_bytes)

    def reserve(self, size_bytes, stop):
        self._call("reserve")
        if not stop.is_set():
            self._node.reserved_bytes = size_bytes

    def create(self, number, size_bytes):
        assert self._node.reserved_bytes >= size_bytes
        self._call("create", Action.CREATE, size_bytes)

    def reset(self, number, size_bytes):
        assert self._node.reserved_bytes >= size_bytes
        self._call("reset", Action.RESET, size_bytes)

    def grow(self, size_bytes):
        assert self._node.reserved_bytes >= size_bytes
        self._call("grow", Action.GROW, size_bytes)

    def attach(self, number):
        self._call("attach", Action.ATTACH)

    def promote(self):
        self._call("promote", Action.PROMOTE)

    def connect(self, *_):
        self._call("connect", None if self._node.refuses_links else Action.CONNECT)

    def disconnect(self):
        self._call("disconnect", Action.DISCONNECT)

    def resume(self):
        self._call("resume", Action.RESUME)

    def drop_disk(self):
        self._call("drop_disk", Action.DROP_DISK)

    def demote(self):
        assert not self._node.host.is_mounted
        self._call("demote", Action.DEMOTE)

    def tear_down(self):
        assert not self._node.host.is_mounted
        self._call("tear_down", Action.TEAR_DOWN)

    def mount(self):
        self._call("mount", Action.MOUNT)

    def unmount(self):
        self._call("unmount")
        self._node.set(is_mounted=False)

    def fill_device(self):
        self._call("fill_device")

    def remove_files(self):
        assert self._node.host.disk is None
        self._call("remove_files")
        self._node.set(files=None)


class ModelFiles:
    """Stands for `MirrorFiles`."""

    def __init__(self, node):
        self.may_start = False
        self._node = node

    def assign(self, assignments):
        pass

    def follow(self, name, order, copy, mount_point):
        self.may_start = order is not None and may_start_task(order, self._node.id, copy)

    def contents(self, name):
        return Contents()

    async def has_users(self, mount_point):
        return self._node.host.has_users

    async def kill_users(self, name, mount_point):
        self._node.calls.append("kill_users")
        self._node.set(has_users=False)

    async def release(self, name, mount_point):
        return "a task still uses its files" if self._node.host.has_users else ""

    async def forget(self, name):
        pass


class Node:
    def __init__(self, pair, number, directory):
        self.pair = pair
        self.number = number
        self.id = "ab"[number]
        self.directory = directory / self.id
        self.calls = []
        self.held = {}
        self.failing = set()
        self.refuses_links = False
        self.reserved_bytes = 0
        self.messages = []
        self.on_event = bool
        self.mirrors = self.files = self._daemon = None

    @property
    def host(self):
        return self.pair.hosts[self.number]

    @property
    def report(self):
        return next(iter(self.messages[-1].reports), None) if self.messages else None

    def set(self, **changes):
        number = self.number
        self.pair.change(lambda hosts: (*hosts[:number], hosts[number]._replace(**changes), *hosts[number + 1 :]))

    def hold(self, call):
        self.held[call] = threading.Event()

    def let_go(self, call):
        self.held.pop(call).set()

    async def start(self):
        self.mirrors = None
        self._daemon = self.pair.group.create_task(self._run())
        await until(lambda: self.mirrors is not None)

    async def stop(self):
        self._daemon.cancel()
        await asyncio.wait([self._daemon])
        self.mirrors = None

    async def _run(self):
        async def watch(on_change):
            self.on_event = on_change
            await asyncio.Future()

        ours, theirs = memory_pair()
        async with asyncio.TaskGroup() as group:
            self.files = ModelFiles(self)
            adapter = Kernel(lambda _name, directory: ModelDevice(self, directory), watch)
            self.mirrors = NodeMirrors(self.id, self.directory, self.files, group, adapter)
            self.mirrors.serve(ours, group)
            while True:
                self.messages.append(await theirs.receive())
                self.pair.decide()


class Pair:
    """The nodes a and b, their kernels and their leader, which has ordered a new mirror on a."""

    def __init__(self, directory, group):
        self.group = group
        self.hosts = (kernel.Host(), kernel.Host())
        self.nodes = self.a, self.b = [Node(self, number, directory) for number in (0, 1)]
        self.order = first_order("a", SIZE)
        self.wishes = Wishes(frozenset("ab"), "a", SIZE)
        self.extras = defaultdict(dict)
        """By node, further fields of its assignment."""
        self.is_deciding = True
        self.is_wired = True
        self.unreachable = set()
        self._lock = threading.Lock()
        self._loop = asyncio.get_running_loop()

    def change(self, step):
        """Change the kernels, and let them take all the steps that follow by themselves."""
        with self._lock:
            hosts = step(self.hosts)
            while steps := [one for number in (0, 1) for _, one in kernel.kernel_steps(hosts, number, self._can_reach)]:
                hosts = steps[0]
            kernel.check_copies(hosts)
            self.hosts = hosts
        for node in self.nodes:
            if not self._loop.is_closed():
                self._loop.call_soon_threadsafe(node.on_event)

    def _can_reach(self, first, second):
        return self.is_wired

    def cut_wire(self):
        self.is_wired = False
        self.change(lambda hosts: kernel.cut_link(hosts, 0))

    def decide(self):
        reachable = [node for node in self.nodes if node.mirrors is not None and node not in self.unreachable]
        while self.is_deciding:
            order = next_order(self.order, filter(None, (node.report for node in reachable)), self.wishes)
            if order == self.order:
                break
            self.order = order
        for node in reachable:
            assignment = MirrorAssignment(mirror=NAME, number=3, order=self.order, **self.extras[node])
            node.mirrors.assign(MirrorAssignments(mirrors=(assignment,)))

    async def reach(self, phase, primary):
        """Wait until the reachable nodes have answered an order of a phase."""
        self.decide()

        def has_answered(node):
            return node in self.unreachable or (node.report is not None and node.report.order == self.order)

        await until(
            lambda: (self.order.phase, self.order.primary) == (phase, primary.id) and all(map(has_answered, self.nodes))
        )


@asynccontextmanager
async def running_pair(directory):
    async with asyncio.TaskGroup() as group:
        pair = Pair(directory, group)
        for node in pair.nodes:
            await node.start()
        try:
            yield pair
        finally:
            for node in pair.nodes:
                await node.stop()
                for call in list(node.held):
                    node.let_go(call)
