"""Services and tasks in Docker's JSON format."""

from __future__ import annotations

from stackd.base.time import Instant
from stackd.docker_api.fields import common_fields, format_time, with_stack
from stackd.docker_api.filters import Filters
from stackd.docker_api.nodes import node_named
from stackd.docker_api.objects import network_object
from stackd.docker_api.request import DockerApiRequest, find_one
from stackd.docker_api.spec_to_json import endpoint_spec, port_body, service_spec, task_spec
from stackd.engine.slots.job_runs import runs_of, wanted_completions
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Network, Service, Task
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View
from stackd.http.messages import HttpError
from stackd.spec.docker.body import Body, omit_empty
from stackd.spec.redact import redact_values
from stackd.spec.stack import PublishMode, ServiceMode, TaskSpec


def service_named(view: View, reference: str) -> Service:
    """Return the service with this ID, name or ID prefix. Raises HttpError. As in Docker, a service that is being removed isn't
    found.
    """
    found = view.service_named(reference) or view.services.get(reference)
    if found is not None and not found.removing:
        return found
    present = (service for service in view.services.values() if not service.removing)
    return find_one(present, reference, "service", lambda service: service.id, lambda service: service.name)


def matching_services(view: View, request: DockerApiRequest) -> list[Service]:
    """Return the services that match the filters, sorted by ID. Raises HttpError."""
    filters = Filters(request, "id", "name", "label", "mode", "runtime")
    wanted = (
        service
        for service in view.services.values()
        if not service.removing
        and filters.matches("id", service.id.startswith)
        and filters.matches("name", service.name.startswith)
        and filters.matches("mode", service.settings.mode.__eq__)
        and filters.matches("runtime", "container".__eq__)
        and _has_label(filters, service)
    )
    return sorted(wanted, key=lambda service: service.id)


def _has_label(filters: Filters, service: Service) -> bool:
    return "label" not in filters or filters.matches_swarm_labels(with_stack(service.submitted.settings.labels, service.stack))


def service_body(view: View, service: Service, request: DockerApiRequest) -> Body:
    body = static_body(view, service, request)
    return {**body, "ServiceStatus": service_status(view, service)} if request.is_true("status") else body


def static_body(view: View, service: Service, request: DockerApiRequest) -> Body:
    """Return the part of a service's JSON that doesn't depend on its tasks."""
    spec, defaults = _spec(view, service.spec, request), request.is_true("insertDefaults")
    present = service.submitted
    body = common_fields(service.id, service.version, service.created_at, service.updated_at)
    if spec is None:
        return {**body, "Spec": {"Name": service.name, "Labels": {}}, "Endpoint": {"Spec": {}}}
    submitted_spec = _spec(view, present.spec, request) or spec
    body["Spec"] = service_spec(view, service.name, service.stack, submitted_spec, present.settings, defaults=defaults)
    previous = service.previous
    if previous is not None and (before := _spec(view, previous.spec, request)) is not None:
        body["PreviousSpec"] = service_spec(view, service.name, service.stack, before, previous.settings, defaults=defaults)
    body["Endpoint"] = _endpoint(view, service, spec)
    if (update := _update_status(view.rollouts.get(service.id), service)) is not None:
        body["UpdateStatus"] = update
    if service.iteration:
        body["JobStatus"] = {"JobIteration": _iteration(service.iteration), "LastExecution": format_time(service.updated_at)}
    return body


def _spec(view: View, digest: str, request: DockerApiRequest) -> TaskSpec | None:
    row = view.specs.get(digest)
    if row is None:
        return None
    return row.spec if request.sees_values else redact_values(row.spec)


def _endpoint(view: View, service: Service, spec: TaskSpec) -> Body:
    endpoint = view.endpoints.get(service.id)
    body: Body = {"Spec": endpoint_spec(spec, service.settings)}
    given = list(endpoint.ports) if endpoint is not None else []
    given += [port for port in spec.ports if port.mode is PublishMode.HOST and port not in given]
    virtual = [
        {"NetworkID": one.network, "Addr": one.v4 or one.v6} for one in (endpoint.virtual if endpoint is not None else ())
    ]
    return {**body, **omit_empty(Ports=[port_body(port) for port in given], VirtualIPs=virtual)}


def _update_status(rollout: Rollout | None, service: Service) -> Body | None:
    """Return the `UpdateStatus` field of a service's Docker JSON, or None. A rolling update that ended before the service's
    last change is omitted, or a waiting client would think that the change is complete.
    """
    if rollout is None:
        return None
    over = rollout.state in (RolloutState.COMPLETED, RolloutState.ROLLBACK_COMPLETED)
    if over and rollout.completed_at < service.updated_at:
        return None
    status = omit_empty(State=str(rollout.state), Message=rollout.message or _default_message(rollout.state))
    status["StartedAt"] = format_time(rollout.started_at)
    if rollout.completed_at:
        status["CompletedAt"] = format_time(rollout.completed_at)
    return status


def _default_message(state: RolloutState) -> str:
    return "update in progress" if state is RolloutState.UPDATING else str(state).replace("_", " ")


def service_status(view: View, service: Service) -> Body:
    live = [task for task in view.each_task_of_service(service.id) if is_live(task)]
    running = sum(view.status_of(task.id).state is TaskState.RUNNING for task in live)
    completed, desired = 0, service.settings.replicas
    if service.iteration:
        completed = len(runs_of(view, service).completed)
        if service.settings.mode is ServiceMode.GLOBAL_JOB:
            desired = wanted_completions(view, service) - completed
        else:  # as in Swarm: the maximum concurrency, even after all have completed
            desired = service.settings.max_concurrent or desired
    elif service.settings.mode is ServiceMode.GLOBAL:
        desired = len({task.node_id for task in live})
    return {"RunningTasks": running, "DesiredTasks": desired, "CompletedTasks": completed}


def _iteration(number: int) -> Body:
    """Return Docker's `JobIteration` JSON for a job's run `number`. stackd counts runs from 1 but Swarm from 0, and Go omits a
    zero value.
    """
    return omit_empty(Index=number - 1)


class TaskRenderer:
    """Renders tasks as JSON for one Docker API response, reusing the JSON of a spec that several tasks share."""

    def __init__(self, view: View, request: DockerApiRequest) -> None:
        self._view = view
        self._request = request
        self._networks: dict[str, Network] = {network.id: network for network in view.networks.values()}
        self._specs: dict[str, Body] = {}

    def all(self) -> list[Body]:
        filters = Filters(self._request, "id", "name", "label", "service", "node", "desired-state", "runtime", "_up-to-date")
        states = {state.word for state in TaskState}
        for state in filters.values("desired-state"):
            if state not in states:
                raise HttpError(400, f"invalid task state '{state}'")
        tasks = [
            task
            for task in self._candidates(filters)
            if filters.matches("id", task.id.startswith)
            and filters.matches("desired-state", task.desired.word.__eq__)
            and filters.matches("runtime", "container".__eq__)
            and self._fits(filters, task)
        ]
        return [
            self.body(task) for task in sorted(tasks, key=lambda task: (task.service_id, task.slot, -task.version, task.id))
        ]

    def one(self, reference: str) -> Body:
        task = self._view.tasks.get(reference)
        return self.body(task or find_one(self._view.tasks.values(), reference, "task", lambda task: task.id, self._name))

    def _candidates(self, filters: Filters) -> list[Task]:
        view = self._view
        tasks = list(view.tasks.values())
        if "service" in filters:
            chosen = {service_named(view, reference).id: None for reference in filters.values("service")}
            tasks = [task for service in chosen for task in view.tasks_of_service(service)]
        if "node" in filters:
            nodes = {node_named(view, reference).id for reference in filters.values("node")}
            tasks = [task for task in tasks if task.node_id in nodes]
        return tasks

    def _fits(self, filters: Filters, task: Task) -> bool:
        service = self._view.services.get(task.service_id)
        if "_up-to-date" in filters and (service is None or task.spec != service.submitted.spec):
            return False
        if service is None:
            return "label" not in filters and "name" not in filters
        return _has_label(filters, service) and filters.matches("name", self._name(task).startswith)

    def _name(self, task: Task) -> str:
        service = self._view.services.get(task.service_id)
        name = service.name if service is not None else task.service_id
        return f"{name}.{task.slot or task.node_id}.{task.id}"

    def _spec(self, task: Task) -> Body:
        if task.spec not in self._specs:
            spec = _spec(self._view, task.spec, self._request)
            self._specs[task.spec] = task_spec(self._view, spec) if spec is not None else {}
        return self._specs[task.spec]

    def body(self, task: Task) -> Body:
        status = self._view.status_of(task.id)
        happened = max(status.at, task.created_at)
        said_status = omit_empty(State=status.state.word, Message=status.message or status.state.word, Err=status.error)
        if status.container_id:
            said_status["ContainerStatus"] = {
                "ContainerID": status.container_id,
                "PID": status.pid if status.state is TaskState.RUNNING else 0,
                "ExitCode": status.exit_code or 0,
            }
        ports = [port for port in status.ports if port.mode is PublishMode.HOST]
        slot = task.slot - 1 if task.iteration and task.slot else task.slot  # Swarm numbers job slots from 0
        return {
            **common_fields(task.id, task.version, task.created_at, Instant(happened)),
            "Labels": {},
            "Spec": self._spec(task),
            "ServiceID": task.service_id,
            **omit_empty(Slot=slot, NodeID=task.node_id, NetworksAttachments=self._attachments(task)),
            "Status": {
                "Timestamp": format_time(Instant(happened)),
                **said_status,
                "PortStatus": omit_empty(Ports=[port_body(port) for port in ports]),
            },
            "DesiredState": task.desired.word,
            **({"JobIteration": _iteration(task.iteration)} if task.iteration else {}),
            "Volumes": None,
        }

    def _attachments(self, task: Task) -> list[Body]:
        found: list[Body] = []
        for one in task.attachments:
            if (network := self._networks.get(one.network)) is not None:
                addresses = [address for address in (one.v4, one.v6) if address]
                found.append({"Network": network_object(self._view, network, self._request), "Addresses": addresses})
        return found
