"""The dry run that `stackd plan` shows, and that precedes every deployment."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.api.control.service import PLAN, PlanRequest
from stackd.api.views import PlanView
from stackd.base.errors import Refused, StackdError
from stackd.base.levels import FEATURE_LEVEL, field_level, required_level
from stackd.cli.apply.interfaces import Cluster
from stackd.spec.stack import SecretSpec, StackSpec

_REFRESH_LEVEL = 8
"""Feature level of the first managers that know `refreshes_images`."""


def request_plan(cluster: Cluster, request: PlanRequest) -> PlanView:
    """Request a dry run of deploying stack files. Raises Refused if the manager's version is too old for `--environment`,
    `--preview` or a key of the files, and would ignore it.
    """
    try:
        plan = cluster.call(PLAN, request)
    except StackdError:
        _check_knows_variables(cluster, request)
        raise
    if not plan.refused and (plan.environment, plan.is_preview) != (request.environment, bool(request.preview_ns)):
        message = f"cannot use {'--preview' if request.preview_ns else '--environment'}: the manager runs an older stackd"
        raise Refused("cluster.upgrading", message, hint="upgrade all managers")
    if request.refreshes_images and not plan.refused and plan.known_level < _REFRESH_LEVEL:
        message = "cannot use --resolve-image always: the manager runs an older stackd"
        raise Refused("cluster.upgrading", message, hint="upgrade all managers")
    services = (service for stack in request.stacks for service in stack.services)
    for service in services if plan.known_level < FEATURE_LEVEL and not plan.refused else ():
        settings = replace(service.settings, unlimited_pids=False)  # an older stackd has no default limit to lift
        settings = service.without_corrections(settings)
        need = max(required_level(service.task), required_level(settings))
        if need.level > plan.known_level:
            message = f"cannot deploy {service.name}: the manager runs an older stackd, which would ignore {need.field}"
            raise Refused("cluster.upgrading", message, hint="upgrade all managers")
    return plan


def _check_knows_variables(cluster: Cluster, request: PlanRequest) -> None:
    """Raise Refused if the manager is too old for a request's encrypted variables, which it takes for damaged files."""
    stack = next((stack for stack in request.stacks if any(secret.from_variables for secret in stack.secrets)), None)
    if stack is None:
        return
    empty = replace(request, stacks=(StackSpec(name=stack.name),), files=request.files[:1], brief=True)
    if cluster.call(PLAN, empty).known_level < field_level(SecretSpec, "from_variables"):
        message = f"cannot deploy {stack.name}: the manager runs an older stackd, which has no encrypted variables"
        raise Refused("cluster.upgrading", message, hint="upgrade all managers")
