"""Adds to a service's problem what its tasks have shown, and finds the problems in which no task has failed. Pure.

What a task printed goes only into `evidence` and `failed_check`, because the other texts of a problem are posted to chats.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.api.views import KNOW, ProblemView, rfc3339
from stackd.api.views.problems import Remedies
from stackd.base.formatting import format_binary_size
from stackd.engine.outcome.deadlines import update_deadline
from stackd.engine.outcome.failure_evidence import Symptom, Witness, find_witness, output_of
from stackd.engine.slots.health import ConditionKind
from stackd.engine.slots.readiness import stable_at
from stackd.engine.slots.slots import is_live, slots_of
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes.inner_ports import is_inner_tier
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.manager.views.hints import PORT_RULE_SWITCH, advice_on_memory
from stackd.manager.views.releases.revisions import revision_label
from stackd.manager.views.services.ports import UNSERVED_PORT, advice_on_inner_ports, advice_on_ports, name_port_key
from stackd.manager.views.services.ready_answers import advice_on_answer
from stackd.manager.views.services.tasks import task_name

STARTING = "starting"
"""Kind of the problem of a task that hasn't become healthy or completed yet."""

_CRASHES = {
    132: "SIGILL: the program may need a newer CPU",
    134: "SIGABRT: the program aborted",
    135: "SIGBUS: /dev/shm may be too small",
    139: "SIGSEGV: a segmentation fault",
}
"""The meanings of the exit codes of crashes that often leave nothing in the log."""


def current_witness(view: View, service: Service) -> Witness | None:
    """Return the task of the current spec that best shows why a service hasn't converged, whatever happened to it earlier."""
    tasks = (one for one in view.tasks_of_service(service.id) if (one.spec, one.iteration) == (service.spec, service.iteration))
    return find_witness(view, tasks)


def pending_witness(view: View, service: Service) -> Witness | None:
    """Return a task that keeps a service without failures from converging: a live one, or one whose exit caused a restart."""
    tasks = []
    for slot in slots_of(view, service).values():
        for task in slot.live:
            if task.spec != service.spec:
                continue
            tasks.append(task)
            is_stable = view.status_of(task.id).running_at and view.has_passed(stable_at(view, service, slot, task))
            before = () if is_stable else slot.tasks[: slot.tasks.index(task)][-1:]
            tasks += (one for one in before if one.spec == task.spec and view.status_of(one.id).state is TaskState.COMPLETE)
    return find_witness(view, tasks)


def with_evidence(view: View, problem: ProblemView, task: Task | None) -> ProblemView:
    """Return a service's problem with a task's output and exit code, and with its memory limit if it has exceeded that."""
    if task is None:
        return problem
    status, row = view.status_of(task.id), view.specs.get(task.spec)
    if status.state is TaskState.FAILED:  # its successor may get further, and then fail its health check
        checks = (
            view.status_of(one.id).failed_check
            for one in view.tasks_of_service(task.service_id)
            if is_live(one) and one.spec == task.spec
        )
        status = replace(status, failed_check=next((one for one in checks if one not in " ".join(status.error.split())), ""))
    limit = row.spec.limits.memory_bytes if row is not None and status.oom_kills else 0
    note = f"it reached its memory limit of {format_binary_size(limit)}" if limit else _CRASHES.get(status.exit_code or 0)
    if status.oom_kills:
        problem = problem.with_remedies(*advice_on_memory(problem.subject, limit))
    return replace(
        problem,
        why=f"{problem.why} ({note})".lstrip() if note else problem.why,
        evidence=output_of(status),
        task=task_name(view, problem.subject, task),
        exit_code=status.exit_code,
        failed_check=status.failed_check,
        memory_limit_bytes=limit,
    )


def _describe_deadline(view: View, service: Service) -> str:
    deadline = update_deadline(view, service)
    return f"the update fails at {rfc3339(deadline)} unless it makes progress" if deadline else ""


def symptom_problem(view: View, service: Service, witness: Witness) -> ProblemView | None:
    """Describe a task that hasn't failed but may never work, without its evidence."""
    status, logs = view.status_of(witness.task.id), f"run `stackd logs {service.name}` to see the log"
    name, kind = task_name(view, service.name, witness.task), STARTING
    then: Remedies = (logs,)
    match witness.symptom:
        case Symptom.FAILING_CHECK:
            what, why = "is waiting for its health check", "the last check failed"
            then = (
                "if the program has started, correct `healthcheck.test`",
                f"try the check with `stackd exec {name} COMMAND`",
            )
        case Symptom.NOT_LISTENING:
            kind, what, why = UNSERVED_PORT, "is waiting for its program to listen", status.message
            if is_inner_tier(view, service):
                then = (advice_on_inner_ports(service, status.listeners or (), status.missing_ports),)
            else:
                key = name_port_key(service, status.missing_ports) or "the port in the stack file"
                then = advice_on_ports(service, status.listeners or (), status.missing_ports, key)
            then += (PORT_RULE_SWITCH,)
        case Symptom.FAILING_REQUEST if status.answer is not None:
            what, why, then = "is not ready", f"it {status.answer.describe()}", advice_on_answer(service)
            if status.answer.status:
                kind = ConditionKind.READY.value
        case Symptom.NOT_CHECKED:
            what, why = "is waiting for its health check", "no check has finished yet"
        case Symptom.UNFINISHED:
            what, why = "is still running", ""
        case Symptom.EXITED:
            kind, what, why = "failing", "is restarted", "its program exited with code 0"
            then = ("set `deploy.mode: replicated-job` if it should run once", "keep the program in the foreground")
        case _:
            return None
    return ProblemView(
        level=KNOW,
        kind=kind,
        subject=service.name,
        stack=service.stack,
        since=rfc3339(status.at),
        what=f"{name} {what}",
        why=why,
        revision=revision_label(view, service.revision),
        effect=_describe_deadline(view, service),
        source=source_of(view, service.stack),
        expected=True,  # healthy programs do all this too; tasks that stay missing become a problem of their own
    ).with_remedies(*then)
