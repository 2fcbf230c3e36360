"""What one node does with the contents of its volumes for managers: numbered within its session, as its logs are."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from itertools import count

from stackd.api.agent.volumes import BackUp, ListSnapshots, OpenRepository, Restore, Tidy, VolumeReport, VolumeRequest
from stackd.backup.repository import Repository
from stackd.base.errors import StackdError, Unavailable

Work = OpenRepository | ListSnapshots | BackUp | Restore | Tidy


class VolumeWorks:
    """The work that a session has under way; `request` sends to the node."""

    def __init__(self, request: Callable[[VolumeRequest], None]) -> None:
        self._request = request
        self._open: dict[int, asyncio.Queue[VolumeReport | Unavailable]] = {}
        self._numbers = count(1)

    async def do(self, repository: Repository, work: Work) -> AsyncGenerator[VolumeReport]:
        """What the node reports; the last one has the result. The work ends with whoever reads. Raises StackdError as the node
        does, and Unavailable if it is lost."""
        number = next(self._numbers)
        reports = self._open[number] = asyncio.Queue()
        self._request(VolumeRequest(number=number, repository=repository, work=work))
        try:
            while True:
                report = await reports.get()
                if isinstance(report, Unavailable):
                    raise report
                if report.error:
                    raise StackdError(report.code, report.error, hint=report.hint or None)
                yield report
                if report.is_over:
                    return
        finally:
            if self._open.pop(number, None) is not None:
                self._request(VolumeRequest(number=number))

    async def result(self, repository: Repository, work: Work) -> VolumeReport:
        """The last report alone."""
        async for report in self.do(repository, work):
            if report.is_over:
                return report
        raise AssertionError

    def take_in(self, report: VolumeReport) -> None:
        """Pass on what the node has said, if somebody still waits for it."""
        reports = self._open.pop(report.number, None) if report.is_over else self._open.get(report.number)
        if reports is not None:
            reports.put_nowait(report)

    def break_off(self) -> None:
        """The node is lost."""
        for reports in self._open.values():
            reports.put_nowait(Unavailable("manager.volume.lost", "the connection to the node was lost"))
        self._open.clear()
