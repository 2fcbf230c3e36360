"""Backup and restore operations on one node, multiplexed on its agent session."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable

from stackd.api.agent.volumes import (
    AddPointer,
    BackUp,
    BackUpTogether,
    ExpireSnapshots,
    ListSnapshots,
    OpenRepository,
    Restore,
    VolumeReport,
    VolumeRequest,
)
from stackd.backup.repository import Repository
from stackd.base.errors import StackdError
from stackd.manager.dispatcher.requests import RequestTable

VolumeOperation = OpenRepository | ListSnapshots | BackUp | BackUpTogether | Restore | ExpireSnapshots | AddPointer


class VolumeOperations(RequestTable[VolumeReport]):
    """The volume operations running on one node. `request` queues a message for the agent."""

    def __init__(self, request: Callable[[VolumeRequest], None]) -> None:
        super().__init__("manager.volume.lost")
        self._request = request

    async def run(self, repository: Repository, work: VolumeOperation) -> AsyncGenerator[VolumeReport]:
        """Run a backup or restore operation on the node and yield its progress reports. The last report has the result.

        Closing the generator cancels the operation. Raises the agent's StackdError, or Unavailable if the agent disconnects.
        """
        operation = self.open()
        number = operation.number
        self._request(VolumeRequest(number=number, repository=repository, work=work))
        try:
            while True:
                report = await operation.receive()
                if report.error:
                    raise StackdError(report.code, report.error, hint=report.hint or None)
                yield report
                if report.is_over:
                    return
        finally:
            if self.close(number):
                self._request(VolumeRequest(number=number))

    async def result(self, repository: Repository, work: VolumeOperation) -> VolumeReport:
        """Run a backup or restore operation on the node, and return only its final report."""
        async for report in self.run(repository, work):
            if report.is_over:
                return report
        raise AssertionError

    def on_message(self, report: VolumeReport) -> None:
        """Route an agent's progress report to its backup or restore operation, if that is still open."""
        self.deliver(report.number, report, is_last=report.is_over)
