"""Finds out whether a wrong clock keeps this node from the managers. TLS then fails, and tells neither side why."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable

from stackd.api.transport.addresses import ManagerAddress
from stackd.api.transport.join_protocol import ClockRequest, compare_clock
from stackd.base.errors import StackdError
from stackd.base.time import Clock
from stackd.daemon.state.credentials import Credentials
from stackd.security.identity import NodeKey

log = logging.getLogger(__name__)

INTERVAL_SECONDS = 15.0


class ClockCheck:
    """Sends this node's time to a manager's join port while `is_cut_off` holds."""

    def __init__(self, clock: Clock, is_cut_off: Callable[[], bool]) -> None:
        self._clock = clock
        self._is_cut_off = is_cut_off
        self._skew = ""

    @property
    def message(self) -> str:
        """Return what the node waits for, or "" if its clock isn't known to be the obstacle."""
        if not self._skew or not self._is_cut_off():
            return ""
        return f"a correct clock: this host's is {self._skew} the managers'"

    async def run(self, credentials: Credentials, managers: Callable[[], Iterable[str]]) -> None:
        self._skew = ""
        while True:
            await asyncio.sleep(INTERVAL_SECONDS)
            skew = await self._ask(credentials, tuple(managers())) if self._is_cut_off() else ""
            if skew and skew != self._skew:
                log.error("this host's clock is %s the managers', so certificates may seem invalid: correct it", skew)
            self._skew = skew

    async def _ask(self, credentials: Credentials, managers: Iterable[str]) -> str:
        material = credentials.material()
        proof = NodeKey.load(material.key).request()
        for address in managers:
            request = ClockRequest(certificate=material.certificate, request=proof, now=self._clock.now())
            try:
                return (await compare_clock(ManagerAddress.parse(address).joiners, material.roots, request)).skew
            except StackdError as error:
                log.debug("failed to compare clocks: manager=%s reason=%s", address, error.message)
        return ""
