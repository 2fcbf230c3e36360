"""Reads Compose's top-level `jobs` as services with `x-stackd.run`, by rewriting a file's YAML tree. Does no I/O.

The new nodes take the positions of those that they stand for, so later errors point at what the user wrote.
"""

from __future__ import annotations

from dataclasses import replace

from stackd.spec.diagnostics.problems import Problems
from stackd.spec.nodes import Entry, Mapping, Node, Scalar, plain
from stackd.spec.stack import ServiceMode
from stackd.spec.stack.run import BY_HAND
from stackd.spec.yaml.value import EXTENSION, Keys, Value

_UNSUPPORTED = "spec.key.unsupported"

_TRIGGERS = Keys(frozenset({"manual", "schedule"}))
_SCHEDULE = Keys(frozenset({"cron", "timezone", "concurrency", "missed_fires"}))

_RUN_KEYS = {"cron": "schedule", "timezone": "time_zone"}

_POLICIES = {
    "concurrency": ("forbid", "stackd skips a run while the previous one is active; remove the key"),
    "missed_fires": ("one", "stackd makes up for missed runs with one run; remove the key"),
}
"""For each policy of a schedule, the one value that stackd follows, and the hint for any other."""


def move_jobs_to_services(root: Node, problems: Problems) -> None:
    """Replace the section `jobs` of a stack file with equivalent services. Report what has no equivalent."""
    if not isinstance(root, Mapping) or "jobs" not in root.entries:
        return
    section = root.entries.pop("jobs")
    written = root.entries.get("services")
    services = _copy(written.value if written else None, section.key)
    for name, job in Value(section.value, "jobs", problems).entries().items():
        if name in services.entries:
            job.key_error("spec.name.taken", f'"{name}" names both a service and a job', "rename one of the two")
        elif isinstance(job.node, Mapping) and job.key is not None:
            services.entries[name] = Entry(job.key, _as_service(job, job.node, job.key))
        else:
            job.expected("a mapping")
    if written is None or isinstance(written.value, Mapping) or Value(written.value, "services", problems).is_empty():
        root.entries["services"] = Entry(written.key if written else section.key, services)


def _as_service(job: Value, node: Mapping, key: Scalar) -> Mapping:
    service = _copy(node, key)
    triggers = service.entries.pop("triggers", None)
    if triggers is None:
        job.key_error("spec.schedule.bad", f"{job.path} has no triggers", "add `triggers: {manual: true}`, or a schedule there")
        return service
    if not _add(service, EXTENSION, "run", Entry(triggers.key, _run(job.entries()["triggers"], triggers.key))):
        job.key_error("spec.schedule.bad", f"{job.path} has both triggers and {EXTENSION}.run", f"remove {EXTENSION}.run")
    _add(service, "deploy", "mode", Entry(triggers.key, _word(ServiceMode.REPLICATED_JOB.value, triggers.key)))
    return service


def _add(service: Mapping, section: str, name: str, entry: Entry) -> bool:
    """Add a key to a section of a service. Return False if it has that key already."""
    written = service.entries.get(section)
    if written is not None and not isinstance(written.value, Mapping) and plain(written.value) is not None:
        return True  # the reader of services reports it
    mapping = _copy(written.value if written else None, entry.key)
    service.entries[section] = Entry(written.key if written else entry.key, mapping)
    return mapping.entries.setdefault(name, entry) is entry


def _word(text: str, place: Scalar) -> Scalar:
    return replace(place, value=text, written=text)


def _run(triggers: Value, key: Scalar) -> Node:
    """Return the value of `x-stackd.run` that has the meaning of a job's `triggers`."""
    fields = triggers.fields(_TRIGGERS)
    if fields.read("manual", Value.boolean, True) is False:
        message = f"{triggers.path}.manual: false is not supported"
        fields["manual"].error(_UNSUPPORTED, message, "every job can be started by hand; remove the key")
    schedules: list[Value] = fields.read("schedule", _one_or_several, [])
    if not schedules:
        return _word(BY_HAND, key)
    for further in schedules[1:]:
        message = f"{further.path}: a job with several schedules is not supported"
        further.error(_UNSUPPORTED, message, "add a job for each further schedule, with `extends`")
    return _schedule(schedules[0], key)


def _one_or_several(value: Value) -> list[Value]:
    return value.items() if value.is_list() else [value]


def _schedule(schedule: Value, key: Scalar) -> Mapping:
    run = _copy(None, key)
    if not schedule.is_mapping():
        run.entries["schedule"] = Entry(key, schedule.node)
        return run
    fields = schedule.fields(_SCHEDULE)
    for name, (followed, hint) in _POLICIES.items():
        if fields.read(name, Value.text, followed) != followed:
            fields[name].error(_UNSUPPORTED, f'{fields[name].path}: only "{followed}" is supported', hint)
    for name, own_name in _RUN_KEYS.items():
        if name in fields:
            run.entries[own_name] = Entry(fields[name].key or key, fields[name].node)
    return run


def _copy(node: Node | None, place: Node) -> Mapping:
    """Return a mapping that may be edited, since an alias may share `node`. If that is none, it is empty and at `place`."""
    if isinstance(node, Mapping):
        return replace(node, entries=dict(node.entries))
    return Mapping(place.source, place.line, place.column, place.length)
