"""Runs the stages of an engine step so that an unexpected exception stops as little as possible.

If the work for one service raises, its writes are undone, and that service is *frozen*: it isn't reconciled until a user
changes it or a new leader tries again. If a stage raises as a whole, it is undone and skipped.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from stackd.base.ids import ServiceId
from stackd.engine.state.draft import Draft
from stackd.engine.state.faults import FAULT, describe_fault
from stackd.engine.state.model import Service


class StageRunner:
    """The error isolation of one step. `faults` has the error of each stage that failed, by the name of its function."""

    def __init__(self, draft: Draft) -> None:
        self.faults: dict[str, str] = {}
        self._draft = draft

    def __call__[*Arguments](self, stage: Callable[[*Arguments], None], *arguments: *Arguments) -> None:
        """Run a stage. If it raises, undo its writes, keep those of the other stages, and report the error."""
        savepoint = self._draft.savepoint()
        try:
            stage(*arguments)
        except Exception as error:  # no error may stop the writer loop
            self._draft.rollback(savepoint)
            self._report(stage.__name__, describe_fault(error))

    def for_service(self, service_id: ServiceId, work: Callable[[], None]) -> None:
        """Run work for a service that isn't frozen. If it raises, undo its writes, and freeze the service."""
        service = self._draft.services.get(service_id)
        if service is not None and service.frozen:
            return
        savepoint = self._draft.savepoint()
        try:
            work()
        except Exception as error:  # no error may stop the other services
            self._draft.rollback(savepoint)
            self._freeze(service_id, describe_fault(error))

    def _report(self, stage: str, error: str) -> None:
        self.faults[stage] = error
        known = ((event.kind, event.subject, event.message) for event in self._draft.events.values())
        if (FAULT, stage, error) not in known:  # the stage will probably fail in every step
            self._draft.event(FAULT, stage, error)

    def _freeze(self, service_id: ServiceId, error: str) -> None:
        service = self._draft.services.get(service_id)
        if service is None:
            return
        self._draft.put(replace(service, frozen=error))
        known = self._draft.former(Service, service_id)
        if known is None or known.frozen != error:
            self._draft.event("service.frozen", service.name, error, stack=service.stack)


def unfreeze_services(draft: Draft) -> None:
    """Resume reconciling all frozen services, because a new leader may run a stackd version without the bug."""
    frozen = [service for service in draft.services.values() if service.frozen]
    for service in frozen:
        draft.put(replace(service, frozen=""))
