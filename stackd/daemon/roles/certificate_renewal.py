"""Renewal of the node's certificate, in the second half of its lifetime or when a manager requests it.

Each renewal creates a new key and asks a manager to sign it; open connections keep the old certificate. An expired certificate
is renewed over the join port by proving possession of its key (`api.transport.join_protocol`). If no manager responds, a
manager signs its own certificate, because otherwise managers whose certificates have all expired could never form a quorum
again. A node that can't reach a manager retries for as long as it runs. A certificate that isn't valid yet is treated like
an expired one.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from stackd.api.agent.messages import NodeConfig
from stackd.api.cluster import RENEW, RenewRequest
from stackd.api.transport.addresses import ManagerAddress
from stackd.api.transport.join_protocol import RenewalRequest, renew_expired
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.ids import Entropy
from stackd.base.time import MINUTE, SECOND, Clock, Instant
from stackd.daemon.roles.manager_client import ManagerClient
from stackd.daemon.state.credentials import Credentials
from stackd.daemon.state.data_dir import DataDir
from stackd.engine.state.values import NodeCertificate
from stackd.security.authority import check_unexpired
from stackd.security.identity import NodeKey, renew_at, retry_after
from stackd.util.retry import wait_event

log = logging.getLogger(__name__)

CLOCK_CHECK_SECONDS = 300.0
"""Maximum sleep while waiting for the certificate to become due for renewal. The clock is then checked again, because it may
have jumped or the machine may have been suspended.
"""

EXPIRED_SECONDS = 15.0
"""Maximum retry interval once the certificate has expired. The node is cut off until it renews, and the managers may return at
any moment. A thousand nodes retrying at this rate cost the managers half a CPU.
"""

MIN_INTERVAL_NS = 5 * MINUTE
"""Minimum time between renewals by age. In the root's last hour, a new certificate is already due when it is issued."""


class CertificateRenewer:
    """Renews the node's certificate in the background (`run`). `renewed` is called after each renewal. `renew_alone` signs a
    replacement for an expired certificate locally, if this node has the CA key.
    """

    def __init__(
        self,
        data_dir: DataDir,
        credentials: Credentials,
        manager_client: ManagerClient,
        clock: Clock,
        entropy: Entropy,
        renewed: Callable[[], None],
        renew_alone: Callable[[], None],
    ) -> None:
        self._data_dir = data_dir
        self._credentials = credentials
        self._manager_client = manager_client
        self._clock = clock
        self._entropy = entropy
        self._renewed = renewed
        self._renew_alone = renew_alone
        self._requested_at: Instant | None = None
        self._earliest = Instant(0)
        self._changed = asyncio.Event()
        self._seed = entropy.getrandbits(32)

    def certificate(self) -> NodeCertificate:
        """Return the summary of the current certificate that is reported to managers."""
        presented = self._credentials.presented
        return NodeCertificate(role=presented.node.role, issuer=presented.issuer_key, until=presented.not_after)

    def apply_config(self, config: NodeConfig) -> None:
        """Apply the manager addresses, CA roots and renewal request that a manager sent."""
        try:
            self._data_dir.save_managers(config.managers)
            if config.roots and self._credentials.trust(config.roots):
                log.info("trusted CA roots updated")
        except (StackdError, OSError) as error:
            log.error("failed to save manager addresses or CA roots: reason=%s", error)
        if config.renew_within_ns is None:
            self._requested_at = None
        elif self._requested_at is None:
            share = self._entropy.getrandbits(16) / 2**16
            self._requested_at = Instant(self._clock.now() + int(config.renew_within_ns * share))
        self._changed.set()

    async def run(self) -> None:
        """Renew the certificate whenever it is due, until cancelled."""
        failures = 0
        while True:
            await self._wait_until_due()
            try:
                await self._renew()
                failures = 0
            except (StackdError, OSError) as error:  # OSError: the disk is full; keep the current certificate
                failures += 1
                log.warning("failed to renew the node certificate: reason=%s", error)
                await asyncio.sleep(self._retry_delay(failures) / SECOND)

    @property
    def due(self) -> Instant:
        """Return the time at which the node's certificate is next due for renewal."""
        by_age = max(renew_at(self._credentials.presented, self._seed), self._earliest)
        return by_age if self._requested_at is None else min(by_age, self._requested_at)

    def _retry_delay(self, failures: int) -> int:
        """Return the delay in nanoseconds before a failed certificate renewal is retried. It never extends past the
        certificate's expiry, when renewal becomes urgent and has to use the managers' port for joining nodes.
        """
        left = self._credentials.presented.not_after - self._clock.now()
        return min(retry_after(failures), int(EXPIRED_SECONDS * SECOND) if self._is_invalid() else left)

    async def _wait_until_due(self) -> None:
        while (left := (self.due - self._clock.now()) / SECOND) > 0 and not self._is_invalid():
            self._changed.clear()
            await wait_event(self._changed, min(left, CLOCK_CHECK_SECONDS))

    async def _renew(self) -> None:
        if self._is_invalid():
            await self._renew_expired()
        else:
            key = NodeKey.create()
            response = await self._manager_client.call(RENEW, RenewRequest(request=key.request()))
            self._install(response.certificate, key, response.roots, response.managers)
        self._requested_at = None
        self._earliest = Instant(self._clock.now() + MIN_INTERVAL_NS)
        log.info("certificate renewed: role=%s", self._credentials.presented.node.role)
        self._renewed()

    def _is_invalid(self) -> bool:
        return not self._credentials.presented.is_valid(self._clock.now())

    async def _renew_expired(self) -> None:
        """Renew the node's expired certificate through a manager's port for joining nodes, which needs no valid certificate. If
        no manager responds and this node has the CA key, sign it locally. Raises StackdError if both fail.
        """
        check_unexpired(self._credentials.material().roots, self._clock.now())
        try:
            await self._renew_over_join_port()
        except Refused:
            raise
        except StackdError:
            self._renew_alone()
            if self._is_invalid():
                raise

    async def _renew_over_join_port(self) -> None:
        """Ask each manager in turn to renew this node's expired certificate, on the port for joining nodes. The current key is
        reused as proof of identity.

        A manager whose own certificate has expired, possibly this one, can't be verified and is skipped. Raises Refused if the
        cluster rejects the request.
        """
        material = self._credentials.material()
        key = NodeKey.load(material.key)
        request = RenewalRequest(certificate=material.certificate, request=key.request())
        last: StackdError = Unavailable("daemon.no_manager", "this node has no known manager addresses")
        for address in tuple(self._manager_client.managers()):
            try:
                response = await renew_expired(ManagerAddress.parse(address).joiners, material.roots, request)
            except Refused:
                raise
            except StackdError as error:
                last = error
            else:
                self._install(response.certificate, key, response.roots, response.managers)
                return
        raise last

    def _install(self, certificate: bytes, key: NodeKey, roots: bytes, managers: tuple[str, ...]) -> None:
        self._credentials.trust(roots)
        self._credentials.renew(certificate, key, self._clock.now())
        self._data_dir.save_managers(managers)
