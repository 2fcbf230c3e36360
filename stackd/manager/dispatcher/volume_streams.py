"""What one node does with the contents of its volumes for managers: numbered within its session, as its logs are."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable

from stackd.api.agent.volumes import BackUp, ListSnapshots, OpenRepository, Restore, Tidy, VolumeReport, VolumeRequest
from stackd.backup.repository import Repository
from stackd.base.errors import StackdError
from stackd.manager.dispatcher.requests import RequestTable

Work = OpenRepository | ListSnapshots | BackUp | Restore | Tidy


class VolumeWorks(RequestTable[VolumeReport]):
    """The work that a session has under way; `request` sends to the node."""

    def __init__(self, request: Callable[[VolumeRequest], None]) -> None:
        super().__init__("manager.volume.lost")
        self._request = request

    async def do(self, repository: Repository, work: Work) -> AsyncGenerator[VolumeReport]:
        """What the node reports; the last one has the result. The work ends with whoever reads. Raises StackdError as the node
        does, and Unavailable if it is lost."""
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

    async def result(self, repository: Repository, work: Work) -> VolumeReport:
        """The last report alone."""
        async for report in self.do(repository, work):
            if report.is_over:
                return report
        raise AssertionError

    def take_in(self, report: VolumeReport) -> None:
        """Pass on what the node has said, if somebody still waits for it."""
        self.deliver(report.number, report, is_last=report.is_over)
