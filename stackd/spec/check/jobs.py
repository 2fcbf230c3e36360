"""Checks jobs that run on a schedule or by hand, and reports the labels of swarm-cronjob, which stackd doesn't read."""

from __future__ import annotations

from stackd.base.errors import StackdError
from stackd.spec.deploy import JOB_MODES, mode_of, settings_of
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import ServiceDocument, StackDocument
from stackd.spec.stack import ServiceMode
from stackd.spec.syntax.cron import parse_schedule

_CRONJOB_SCHEDULE = "swarm.cronjob.schedule"
_CRONJOB_WORDS = {"@midnight": "@daily", "@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *"}


def check_jobs(document: StackDocument, problems: PathProblems) -> None:
    """Report scheduled or manually started jobs that could never run, dependencies on such jobs, and schedules given in
    swarm-cronjob's labels.
    """
    triggered = {name for name, service in document.services.items() if service.extension.trigger is not None}
    for service in document.services.values():
        if service.name in triggered:
            _check_triggered(service, problems)
        else:
            _check_cronjob_labels(service, problems)
        if service.extension.group and mode_of(service) in JOB_MODES:
            path = f"{service.path}.x-stackd.update.group"
            problems.key_error("spec.deploy.mode", f"{path}: a job cannot be a member of a group", path, "remove the key")
        for name in sorted(triggered.intersection(service.depends_on)):
            path = f"{service.path}.depends_on"
            message = f'{path}: "{name}" runs on a schedule or by hand, so a deployment cannot wait for it'
            hint = f"remove the dependency, or remove x-stackd.run from {name}"
            problems.key_error("spec.dependency.triggered", message, f"{path}.{name}", hint)


def _check_triggered(service: ServiceDocument, problems: PathProblems) -> None:
    path, mode = f"{service.path}.x-stackd.run", mode_of(service)
    if mode not in JOB_MODES:
        problems.key_error("spec.deploy.mode", f"{path} needs a job", path, "set deploy.mode: replicated-job")
    elif mode is ServiceMode.REPLICATED_JOB and not settings_of(service).replicas:
        message = f"{path} has no effect: a job with 0 replicas never runs"
        problems.key_warning("spec.key.ignored", message, path, "remove deploy.replicas")


def _check_cronjob_labels(service: ServiceDocument, problems: PathProblems) -> None:
    for section, labels in (("deploy.labels", service.deploy.labels), ("labels", service.labels)):
        if names := sorted(name for name in labels if name.startswith("swarm.cronjob.")):
            path = f"{service.path}.{section}"
            schedule = _equivalent_schedule(labels.get(_CRONJOB_SCHEDULE, ""))
            mode = "global-job" if mode_of(service) in (ServiceMode.GLOBAL, ServiceMode.GLOBAL_JOB) else "replicated-job"
            replicas = "" if settings_of(service).replicas or mode == "global-job" else ", remove deploy.replicas"
            hint = f'set deploy.mode: {mode}{replicas}, and add x-stackd: {{run: {{schedule: "{schedule}"}}}}'
            label = _CRONJOB_SCHEDULE if _CRONJOB_SCHEDULE in labels else names[0]
            message = f"{path}: stackd doesn't read the labels of swarm-cronjob, and has schedules of its own"
            problems.key_warning("spec.label.cronjob", message, f"{path}.{label}", hint)
            return


def _equivalent_schedule(text: str) -> str:
    """Convert a schedule of swarm-cronjob, which may start with a field for the seconds, to one with five fields. Return a
    placeholder if there is no equivalent.
    """
    words = text.replace("?", "*").split()
    if len(words) == 6 and words[0].isdecimal():
        words = words[1:]
    elif len(words) == 2 and words[0] == "@every":
        words = _interval_fields(words[1])
    schedule = " ".join(_CRONJOB_WORDS.get(word, word) for word in words)
    try:
        parse_schedule(schedule)
    except StackdError:
        return "MINUTE HOUR DAY MONTH WEEKDAY"
    return schedule


def _interval_fields(interval: str) -> list[str]:
    """Return the cron fields for an interval such as `5m` that divides an hour or a day, or an empty list."""
    for unit, whole, form in (("m", 60, "*/{} * * * *"), ("h", 24, "0 */{} * * *")):
        for number in range(1, whole + 1):
            if whole % number == 0 and interval == f"{number}{unit}":
                return form.format(number).split()
    return []
