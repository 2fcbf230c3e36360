"""Compares what a commit should change, what its plan said, and what happened to the processes. It does no I/O.

Only `docker stack config` and the processes can clear stackd. Its own plan and exit code can only count against it.
"""

from dataclasses import dataclass, field
from enum import StrEnum


@dataclass(frozen=True)
class Process:
    """The first process of a container."""

    id: str
    service: str = field(compare=False)
    image: str = field(compare=False)
    arguments: tuple[str, ...] = field(default=(), compare=False)
    environment: dict[str, str] = field(default_factory=dict, compare=False)


@dataclass(frozen=True)
class Service:
    """A service as Docker reads it.

    A change of `task` must replace its tasks, one of `objects` (the definitions of its networks, volumes, configs and secrets)
    may, and one of `settings` must not. `data` has the source of each writable mount, by target.
    """

    image: str
    arguments: tuple[str, ...] = ()
    environment: dict[str, str] = field(default_factory=dict)
    task: dict = field(default_factory=dict)
    objects: list = field(default_factory=list)
    settings: dict = field(default_factory=dict)
    replicas: int = 1
    data: dict[str, str] = field(default_factory=dict)
    ports: frozenset = frozenset()

    def is_run_by(self, process):
        variables = {key: value for key, value in self.environment.items() if "{{" not in value}  # templates differ by task
        has_variables = variables.items() <= process.environment.items()
        return has_variables and process.image == self.image and process.arguments == self.arguments


@dataclass(frozen=True)
class Stack:
    """A stack's services by full name, or the error with which Docker rejects it. Objects are pairs of a kind and a name."""

    services: dict[str, Service] = field(default_factory=dict)
    error: str = ""
    external: frozenset = frozenset()
    defined: frozenset = frozenset()


@dataclass(frozen=True)
class Plan:
    """The part of `stackd plan` that is compared: the services that it changes, those of them whose tasks it starts or stops,
    and the stacks that it leaves waiting. It says nothing of the `confirmed` stacks, which waited until an option of `sync`.
    """

    changed: frozenset[str] = frozenset()
    restarted: frozenset[str] = frozenset()
    waiting: frozenset[str] = frozenset()
    confirmed: frozenset[str] = frozenset()


@dataclass(frozen=True)
class Observation:
    """The processes before and after a commit, and all that have started since `before`, even if they have ended."""

    before: frozenset[Process]
    started: frozenset[Process]
    after: frozenset[Process]

    def of(self, service):
        groups = (self.before, self.started, self.after)
        return Observation(*(frozenset(process for process in group if process.service == service) for group in groups))

    @property
    def is_untouched(self):
        return not self.started and self.before == self.after


class Kind(StrEnum):
    DEPLOYED = "deployed"
    REFUSED = "refused"
    """It wasn't deployed, for a cause that the files show."""
    UNJUDGED = "unjudged"
    RESTARTED = "restarted"
    HELD = "held"
    REVERTED = "reverted"
    MISSED = "missed"
    MISPLANNED = "misplanned"
    MISREPORTED = "misreported"
    CRASHED = "crashed"


FINDINGS = (Kind.RESTARTED, Kind.HELD, Kind.REVERTED, Kind.MISSED, Kind.MISPLANNED, Kind.MISREPORTED, Kind.CRASHED)


@dataclass(frozen=True)
class Verdict:
    kind: Kind
    stack: str
    service: str = ""
    detail: str = ""


def judge_commit(deployed, wanted, plan, observation):
    """Return a verdict for each service that should have changed or has. `deployed` and `wanted` are stacks by name."""
    verdicts = []
    for name in sorted(deployed.keys() | wanted.keys()):
        old = deployed.get(name, Stack())
        new = wanted.get(name, Stack())
        cause = find_cause(name, deployed, wanted)
        if new.error:
            verdicts.append(_judge_invalid_stack(name, cause, observation))
            continue
        for service in sorted(old.services.keys() | new.services.keys()):
            versions = (old.services.get(service), new.services.get(service))
            kind, detail = _judge_service(name, service, *versions, plan, observation.of(service))
            if kind is Kind.HELD and cause:
                kind, detail = Kind.REFUSED, cause
            if kind is not None:
                verdicts.append(Verdict(kind, name, service, detail))
    return verdicts


def _judge_invalid_stack(name, cause, observation):
    touched = observation.started | (observation.before - observation.after)
    if any(process.service.startswith(f"{name}_") for process in touched):
        return Verdict(Kind.UNJUDGED, name, detail=f"its tasks have changed, but {cause}")
    return Verdict(Kind.REFUSED, name, detail=cause)


def _judge_service(stack, name, old, new, plan, seen):
    """Return the kind of verdict and its detail. The kind is None for a service that was rightly left alone."""
    if old == new and seen.is_untouched and _runs(new, seen.after):
        if name in plan.changed and stack not in plan.waiting:
            return Kind.MISPLANNED, "the plan changes it, but its files are the same"
        return None, ""
    if seen.is_untouched:
        return _judge_untouched_service(stack, name, old, new, plan, seen)
    if not _runs(new, seen.after):
        return Kind.REVERTED, f"{len(seen.started)} tasks started, but it doesn't run as the commit says"
    if seen.started - seen.after:
        return Kind.RESTARTED, f"{len(seen.started - seen.after)} tasks started and ended again"
    if _must_replace(old, new):
        if seen.before & seen.after:
            return Kind.MISSED, "an old task still runs"
    elif old.objects == new.objects and seen.started and seen.before - seen.after:
        return Kind.RESTARTED, "nothing that its tasks use has changed"
    if name not in plan.restarted and stack not in plan.confirmed:
        return Kind.MISPLANNED, "the plan starts and stops none of its tasks"
    return Kind.DEPLOYED, ""


def _judge_untouched_service(stack, name, old, new, plan, seen):
    is_behind = not _runs(new, seen.after) or (bool(seen.after) and _must_replace(old, new))
    if stack in plan.waiting:
        return Kind.HELD, "the plan leaves its stack waiting"
    if is_behind and name in plan.changed:
        return Kind.HELD, "the plan changes it, but no task has started or stopped"
    if is_behind:
        return Kind.MISSED, "neither the plan nor its tasks have the change"
    if name in plan.restarted:
        return Kind.MISPLANNED, "the plan starts or stops tasks, but none has"
    if name not in plan.changed and stack not in plan.confirmed and _labels(old) != _labels(new):
        return Kind.MISSED, "the plan lacks the change of its labels"
    return Kind.DEPLOYED, ""


def _labels(service):
    return service.settings.get("deploy", {}).get("labels") if service else None


def _must_replace(old, new):
    return old is None or new is None or old.task != new.task


def _runs(service, processes):
    if service is None:
        return not processes
    return len(processes) == service.replicas and all(map(service.is_run_by, processes))


def find_cause(name, deployed, wanted):
    """Return what in the files justifies leaving a stack as it is, or ""."""
    if name not in wanted:
        return _cause_of_waiting_removal(deployed, wanted)
    stack = wanted[name]
    if stack.error:
        return f"Docker rejects its file: {stack.error}"
    old = deployed.get(name, Stack()).services
    everywhere = _services(wanted)
    others = {key: service for key, service in everywhere.items() if key not in stack.services}
    if (_ports(stack.services) - _ports(old)) & _ports(others):
        return "another stack publishes the same port"
    predecessors = {key: service for key, service in _services(deployed).items() if key in old or key not in everywhere}
    lost_targets = {target for target, _ in _data(predecessors) - _data(everywhere)}
    for target, source in sorted(_data(stack.services) - _data(predecessors)):
        if target in lost_targets:
            return f"{source} replaces the data at {target}"
    for key in sorted(old.keys() & stack.services.keys()):
        before = set(old[key].data.values())
        after = set(stack.services[key].data.values())
        if before - after and after - before:
            return f"{min(after - before)} replaces {min(before - after)}"
    return ""


def _cause_of_waiting_removal(deployed, wanted):
    removed = deployed.keys() - wanted.keys()
    if len(removed) > max(1, len(deployed) / 2):
        return "more than half of the stacks are removed"
    for name in wanted.keys() - deployed.keys():
        if find_cause(name, deployed, wanted):
            return f"the new stack {name} is refused"
    return ""


def _services(stacks):
    return {name: service for stack in stacks.values() for name, service in stack.services.items()}


def _ports(services):
    return {port for service in services.values() for port in service.ports}


def _data(services):
    return {mount for service in services.values() for mount in service.data.items()}


def judge_exit_code(code, verdicts, changed_stacks, *, breaks_a_stack):
    """Return a verdict if `sync --wait --commit` hides a failure of the commit, or blames it for another's."""
    failed = {verdict.stack for verdict in verdicts if verdict.kind is not Kind.DEPLOYED}
    if breaks_a_stack and code == 0:
        return [Verdict(Kind.MISREPORTED, "", detail="exit code 0, although a release of the commit crashes")]
    if code != 0 and not breaks_a_stack and not failed & changed_stacks:
        return [Verdict(Kind.MISREPORTED, "", detail=f"exit code {code}, although all that the commit changes is deployed")]
    return []


def advance(deployed, wanted, verdicts):
    """Return the stacks that run after a commit. A service that stayed behind keeps its old version."""
    stacks = {name: dict(stack.services) for name, stack in deployed.items()}
    for verdict in verdicts:
        if verdict.kind in (Kind.DEPLOYED, Kind.RESTARTED, Kind.MISPLANNED):
            services = stacks.setdefault(verdict.stack, {})
            services.pop(verdict.service, None)
            if new := wanted.get(verdict.stack, Stack()).services.get(verdict.service):
                services[verdict.service] = new
    return {name: Stack(services) for name, services in stacks.items() if services}


def result_of(verdicts):
    """Return the word under which a commit is counted: its worst verdict."""
    kinds = {verdict.kind for verdict in verdicts}
    if kinds.intersection(FINDINGS):
        return "with findings"
    return next((kind for kind in (Kind.UNJUDGED, Kind.REFUSED) if kind in kinds), Kind.DEPLOYED)
