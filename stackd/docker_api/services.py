"""Services and tasks in Docker's JSON format."""

from __future__ import annotations

from functools import partial

import msgspec

from stackd.base.records import pairs
from stackd.base.time import Instant
from stackd.docker_api.containers import container_of
from stackd.docker_api.fields import common_fields, format_time, with_stack
from stackd.docker_api.filters import Filters
from stackd.docker_api.ingress_network import ingress_address, ingress_network, uses_ingress
from stackd.docker_api.nodes import node_named
from stackd.docker_api.objects import network_object
from stackd.docker_api.request import ERROR_LABEL, DockerApiRequest, find_one
from stackd.docker_api.spec_format import with_defaults
from stackd.docker_api.spec_to_json import endpoint_spec, resources_body, service_spec, task_spec
from stackd.docker_api.spelling import respell
from stackd.engine.slots.jobs.runs import runs_of, wanted_completions
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Network, Service, Task
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import PreviousSpec, RolloutState
from stackd.engine.state.view import View
from stackd.http.messages import HttpError
from stackd.spec.docker import swarm
from stackd.spec.docker.body import Body, omit_empty
from stackd.spec.stack import Port, PublishMode, Resources, ServiceMode, TaskSpec
from stackd.spec.stack.redact import redact_values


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
    # `docker stack deploy --prune` removes every service that it finds by the stack's label and that isn't in the file.
    stack = service.stack if service.one_off is None else ""
    return "label" not in filters or filters.matches_swarm_labels(with_stack(service.submitted.settings.labels, stack))


def service_body(view: View, service: Service, request: DockerApiRequest) -> Body:
    body = static_body(view, service, request)
    return {**body, "ServiceStatus": service_status(view, service)} if request.is_true("status") else body


def static_body(view: View, service: Service, request: DockerApiRequest) -> Body:
    """Return the part of a service's JSON that doesn't depend on its tasks."""
    spec, present, previous = _spec(view, service.spec, request), service.submitted, service.previous
    body = common_fields(service.id, service.version, service.created_at, service.updated_at)
    if spec is None:
        return {**body, "Spec": {"Name": service.name, "Labels": {}}, "Endpoint": {"Spec": {}}}

    def spelled(task: TaskSpec, version: Service | PreviousSpec) -> Body:
        own = service_spec(view, service.name, service.stack, task, version.settings)
        return respell(own, version.docker_spelling) if request.is_from_docker_client else own

    shown = spelled(_spec(view, present.spec, request) or spec, present)
    body["Spec"] = with_defaults(shown) if request.is_true("insertDefaults") else shown
    if previous is not None and (before := _spec(view, previous.spec, request)) is not None:
        body["PreviousSpec"] = spelled(before, previous)
    body["Endpoint"] = _endpoint(view, service, spec, shown.get("EndpointSpec"), request)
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


def service_placeholder(service: Service, labels: dict[str, str]) -> Body:
    spec = {"Name": service.name, "Labels": with_stack(pairs(labels), service.stack), "TaskTemplate": {"ContainerSpec": {}}}
    return {"ID": service.id, "Spec": spec, "Endpoint": {"Spec": {}}}


def _endpoint(view: View, service: Service, spec: TaskSpec, shown: Body | None, request: DockerApiRequest) -> Body:
    """Return a service's `Endpoint` JSON. `shown` is the `EndpointSpec` of its spec."""
    endpoint = view.endpoints.get(service.id)
    ports, addresses = (list(endpoint.ports), endpoint.virtual) if endpoint is not None else ([], ())
    ports += [port for port in spec.ports if port.mode is PublishMode.HOST and port not in ports]
    virtual = [{"NetworkID": one.network, "Addr": one.v4 or one.v6} for one in addresses]
    if uses_ingress(spec.ports) and (ingress := ingress_network(view)) is not None:
        virtual.insert(0, {"NetworkID": ingress.id, "Addr": ingress_address(view, addresses, request.leader)})
    declared = msgspec.convert(shown or {}, swarm.Endpoint).ports
    names: dict[tuple[str, int, str], str] = {(one.protocol, one.target_port, one.publish_mode): one.name for one in declared}
    named = [swarm.Port.of_record(one, name=names.get((one.protocol, one.target, one.mode), "")).to_json() for one in ports]
    return {"Spec": shown or endpoint_spec(spec, service.settings).to_json(), **omit_empty(Ports=named, VirtualIPs=virtual)}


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


def _task_placeholder(task: Task, labels: dict[str, str]) -> Body:
    place = {"ServiceID": task.service_id, "Slot": task.slot, "NodeID": task.node_id, "DesiredState": task.desired.word}
    return {"ID": task.id, "Labels": labels, "Spec": {"ContainerSpec": {}}, **place, "Status": {"Err": labels[ERROR_LABEL]}}


class TaskRenderer:
    """Renders tasks as JSON for one Docker API response, reusing the JSON of a spec that several tasks share."""

    def __init__(self, view: View, request: DockerApiRequest) -> None:
        self._view = view
        self._request = request
        self._networks: dict[str, Network] = {network.id: network for network in view.networks.values()}
        self._ingress = ingress_network(view)
        self._specs: dict[tuple[str, bytes], Body] = {}

    def all(self) -> list[msgspec.Raw]:
        filters = Filters(self._request, "id", "name", "label", "service", "node", "desired-state", "runtime", "_up-to-date")
        states = {state.word for state in TaskState}
        for state in filters.values("desired-state"):
            if state not in states:
                raise HttpError(400, f"invalid desired-state filter: '{state}'")
        tasks = [
            task
            for task in self._candidates(filters)
            if filters.matches("id", task.id.startswith)
            and filters.matches("desired-state", task.desired.word.__eq__)
            and filters.matches("runtime", "container".__eq__)
            and self._fits(filters, task)
        ]
        return [
            self._request.list_item(task, partial(self.body, task), partial(_task_placeholder, task))
            for task in sorted(tasks, key=lambda task: (task.service_id, task.slot, -task.version, task.id))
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
        service = self._view.services.get(task.service_id)
        version = service.previous if service is not None and service.spec != task.spec else service
        spelling = version.docker_spelling if version is not None else b""
        if (key := (task.spec, spelling)) not in self._specs:
            spec = _spec(self._view, task.spec, self._request)
            own = {"TaskTemplate": task_spec(self._view, spec) if spec is not None else {}}
            self._specs[key] = respell(own, spelling)["TaskTemplate"]
        return self._specs[key]

    def body(self, task: Task) -> Body:
        status = self._view.status_of(task.id)
        happened = max(status.at, task.created_at)
        said_status = omit_empty(State=status.state.word, Message=status.message or status.state.word, Err=status.error)
        if status.container_id or status.running_at:
            said_status["ContainerStatus"] = {
                "ContainerID": container_of(self._view, task),
                "PID": status.pid if status.state is TaskState.RUNNING else 0,
                "ExitCode": status.exit_code or 0,
            }
        row = self._view.specs.get(task.spec)
        wanted = row.spec.ports if row is not None else ()
        fixed = [port for port in wanted if port.published and status.state is TaskState.RUNNING]
        ports = [port for port in dict.fromkeys((*fixed, *status.ports)) if port.mode is PublishMode.HOST]
        slot = task.slot - 1 if task.iteration and task.slot else task.slot  # Swarm numbers job slots from 0
        return {
            **common_fields(task.id, task.version, task.created_at, Instant(happened)),
            "Labels": {},
            "Spec": self._spec(task),
            "ServiceID": task.service_id,
            **omit_empty(Slot=slot, NodeID=task.node_id, NetworksAttachments=self._attachments(task, wanted)),
            **(resources_body(Resources(generic=task.generic)) if task.generic else {}),
            "Status": {
                "Timestamp": format_time(Instant(happened)),
                **said_status,
                "PortStatus": omit_empty(Ports=[swarm.Port.of_record(port).to_json() for port in ports]),
            },
            "DesiredState": task.desired.word,
            **({"JobIteration": _iteration(task.iteration)} if task.iteration else {}),
            "Volumes": None,
        }

    def _attachments(self, task: Task, ports: tuple[Port, ...]) -> list[Body]:
        found: list[Body] = []
        if self._ingress is not None and uses_ingress(ports) and (task.attachments or task.node_id):
            address = ingress_address(self._view, task.attachments, task.node_id)
            found.append({"Network": network_object(self._view, self._ingress, self._request), "Addresses": [address]})
        for one in task.attachments:
            if (network := self._networks.get(one.network)) is not None:
                addresses = [address for address in (one.v4, one.v6) if address]
                found.append({"Network": network_object(self._view, network, self._request), "Addresses": addresses})
        return found
