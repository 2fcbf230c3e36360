"""Random user actions on a simulated cluster: deploys, edits, scaling, drains and removals, drawn from its seed.

Changes come in bursts, batched or one by one, often while the previous burst is still rolling out. Some are broken on purpose
(missing or crashing images, unsatisfiable constraints). `finish` deploys a working version of everything, so a cluster without
faults must converge.

A command counts as a change only if it was applied and modified the state.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, replace

import msgspec

from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import (
    Applied,
    ApplyStacks,
    ForceUpdate,
    Input,
    Rejected,
    RemoveNode,
    RemoveService,
    RemoveStack,
    RollbackService,
    ScaleService,
    SetSpec,
    StageContent,
    UpdateNode,
)
from stackd.engine.state.values import SYSTEM, Availability, Owner
from stackd.manager.deploy.staging import PreparedStacks, prepare
from stackd.spec.stack import StackSpec
from tests.support.simulator.cluster import SimulatedCluster, Violation
from tests.support.simulator.spec_generator import SpecGenerator, StackFile, make_runnable

STACK_NAMES = ("shop", "blog", "mail", "wiki")

BURSTS = (1, 2, 4, 240)
"""Upper limits on the number of simulated user changes in a burst, one of which is picked at random. Small bursts let each
change finish; large ones change everything.
"""

BURST_INTERVAL_SECONDS = 2.5
"""Mean pause between two bursts of simulated user changes."""

FINAL_DEPLOYMENT = "last word"

UNBATCHED_SHARE = 0.2
"""Fraction of bursts whose changes are submitted one by one instead of as a batch."""


@dataclass(frozen=True, slots=True)
class Change:
    """One simulated user action, and the requests that are submitted to the leader for it. The last request is the command
    itself; any earlier one uploads the specs that it needs.
    """

    kind: str
    inputs: tuple[Input, ...]


class Workload:
    """Applies random user actions, such as deploys, scaling and drains, to a simulated cluster. `counts` records those that
    changed something, by kind.
    """

    def __init__(self, cluster: SimulatedCluster, *, canaries: bool = False) -> None:
        self.counts: Counter[str] = Counter()
        self._cluster = cluster
        self._rng = cluster.make_rng("workload")
        self._generator = SpecGenerator(cluster.make_rng("population"), canaries=canaries)
        self._stacks: dict[str, StackFile] = {}
        self._kinds: dict[str, tuple[int, Callable[[], Change | None]]] = {
            "deploy": (2, self._deploy),
            "edit": (5, self._edit),
            "set spec": (5, self._set_spec),
            "scale": (10, self._scale),
            "force update": (5, self._force),
            "rollback": (4, self._rollback),
            "remove stack": (1, self._remove_stack),
            "remove service": (1, self._remove_service),
            "availability": (4, self._availability),
            "join": (1, self._join),
            "remove node": (1, self._remove_node),
        }

    @property
    def kinds(self) -> tuple[str, ...]:
        return tuple(self._kinds)

    async def run(self, changes: int) -> None:
        """Submit random changes until `changes` of them have taken effect."""
        while self.counts.total() < changes:
            burst = self._burst()
            if self._rng.random() < UNBATCHED_SHARE:
                async with asyncio.TaskGroup() as group:
                    for change in burst:
                        group.create_task(self._submit([change]))
            else:
                await self._submit(burst)
            await asyncio.sleep(self._rng.expovariate(1 / BURST_INTERVAL_SECONDS))

    async def finish(self) -> None:
        """End the random user actions in a state that can converge: join and activate all nodes, deploy a working version of
        each stack that should exist, and remove the rest.
        """
        while self._join() is not None:
            pass
        await self._cluster.wait_for_nodes()
        nodes = [_availability(node.id, Availability.ACTIVE) for node in self._cluster.nodes]
        await self._cluster.submit_all(nodes)
        if not self._stacks:
            self._deploy()
        for stack in self._stacks.values():
            services = {name: make_runnable(service, len(self._cluster.nodes)) for name, service in stack.services.items()}
            await self._submit([self._put(FINAL_DEPLOYMENT, replace(stack, services=services))])
        applied = {stack.name for stack in self._cluster.view.stacks.values() if not stack.owner.source}
        await self._remove(applied - set(self._stacks))

    async def remove_everything(self) -> None:
        """Remove all stacks from the cluster."""
        await self._remove({stack.name for stack in self._cluster.view.stacks.values()})

    async def _remove(self, stacks: set[str]) -> None:
        for name in sorted(stacks):
            await self._cluster.submit(RemoveStack(name=name, principal=SYSTEM, override=True))

    def _burst(self) -> list[Change]:
        weights = [weight for weight, _ in self._kinds.values()]
        chosen = self._rng.choices(self.kinds, weights, k=self._rng.randint(1, self._rng.choice(BURSTS)))
        return [change for kind in chosen if (change := self._kinds[kind][1]()) is not None]

    async def _submit(self, burst: list[Change]) -> None:
        inputs = [one for change in burst for one in change.inputs]
        replies = iter(await self._cluster.submit_all(inputs))
        for change in burst:
            change_replies = [next(replies) for _ in change.inputs]
            reply = change_replies[-1] if change_replies else None
            if isinstance(reply, Applied) and reply.changed:
                self.counts[change.kind] += 1
            elif change.kind == FINAL_DEPLOYMENT and isinstance(reply, Rejected):
                raise Violation(f"seed {self._cluster.seed}: the final deployment was rejected: {reply.message}")

    # Change generators. Each returns None if there is nothing to change.

    def _deploy(self) -> Change:
        name = self._rng.choice(STACK_NAMES)
        return self._put("deploy", self._generator.stack(name))

    def _edit(self) -> Change | None:
        """Edit one service in a stack's file, and redeploy the stack."""
        if (found := self._any_service()) is None:
            return None
        return self._put("edit", self._edited(*found))

    def _set_spec(self) -> Change | None:
        """Update one service directly, without redeploying its stack."""
        if (found := self._any_service()) is None:
            return None
        stack, service = found
        loaded = self._edited(stack, service).load().spec
        (edited,) = (one for one in loaded.services if one.name == service)
        prepared = self._prepare(msgspec.structs.replace(loaded, services=(edited,)))
        (manifest,) = prepared.manifests[0].services
        name = f"{stack.name}_{service}"
        command = SetSpec(name=name, spec=manifest.spec, settings=edited.settings, principal=SYSTEM, override=True)
        return Change("set spec", (_staged(prepared), command))

    def _scale(self) -> Change | None:
        replicas = self._generator.replicas()
        return self._on_service("scale", lambda name: ScaleService(name=name, replicas=replicas, principal=SYSTEM))

    def _force(self) -> Change | None:
        return self._on_service("force update", lambda name: ForceUpdate(name=name, principal=SYSTEM))

    def _rollback(self) -> Change | None:
        return self._on_service("rollback", lambda name: RollbackService(name=name, principal=SYSTEM))

    def _remove_service(self) -> Change | None:
        return self._on_service("remove service", lambda name: RemoveService(name=name, principal=SYSTEM, override=True))

    def _remove_stack(self) -> Change | None:
        if (stack := self._any_stack()) is None:
            return None
        del self._stacks[stack.name]
        return Change("remove stack", (RemoveStack(name=stack.name, principal=SYSTEM),))

    def _availability(self) -> Change:
        """Change a random node's availability. Half of the changes activate it, so that most nodes stay active."""
        node = self._rng.choice(self._cluster.nodes)
        choices = (Availability.ACTIVE, Availability.ACTIVE, Availability.PAUSE, Availability.DRAIN)
        return Change("availability", (_availability(node.id, self._rng.choice(choices)),))

    def _join(self) -> Change | None:
        """Join a new node by starting its agent. This needs no command."""
        waiting = [node for node in self._cluster.nodes if not node.joined]
        if not waiting:
            return None
        self._cluster.start_agent(waiting[0])
        self.counts["join"] += 1
        return Change("join", ())

    def _remove_node(self) -> Change:
        """Force the removal of a random node. Its agent keeps running and rejoins."""
        node = self._rng.choice(self._cluster.nodes)
        return Change("remove node", (RemoveNode(id=node.id, principal=SYSTEM, force=True),))

    # Helpers.

    def _edited(self, stack: StackFile, service: str) -> StackFile:
        return stack.with_service(service, self._generator.edited(stack.services[service]))

    def _put(self, kind: str, stack: StackFile) -> Change:
        self._stacks[stack.name] = stack
        prepared = self._prepare(stack.load().spec)
        command = ApplyStacks(label=kind, stacks=prepared.manifests, principal=SYSTEM)
        return Change(kind, (_staged(prepared), command))

    def _prepare(self, stack: StackSpec) -> PreparedStacks:
        return prepare([(stack, Owner())], self._cluster.key)

    def _on_service(self, kind: str, command: Callable[[str], Input]) -> Change | None:
        if (found := self._any_service()) is None:
            return None
        stack, service = found
        return Change(kind, (command(f"{stack.name}_{service}"),))

    def _any_stack(self) -> StackFile | None:
        return self._rng.choice(list(self._stacks.values())) if self._stacks else None

    def _any_service(self) -> tuple[StackFile, str] | None:
        stack = self._any_stack()
        return (stack, self._rng.choice(list(stack.services))) if stack else None


def _staged(prepared: PreparedStacks) -> StageContent:
    return StageContent(specs=prepared.specs, blobs=prepared.blobs)


def _availability(node: str, availability: Availability) -> Input:
    return UpdateNode(id=NodeId(node), availability=availability, principal=SYSTEM)
