"""The leader's controller that asks forges when the tokens of git sources expire: once a day, and when a token is new."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from stackd.base.errors import Retry, StackdError
from stackd.base.time import DAY, HOUR, SECOND, Clock, Instant, after
from stackd.engine.admit.inputs import ReportTokenExpiries
from stackd.engine.state.model import Source
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import SourceKind
from stackd.engine.state.values.token_expiry import TokenExpiry, TokenUse
from stackd.manager.core.controller import Controller
from stackd.manager.core.interfaces import BlobSealer, OffLoop
from stackd.manager.core.source_secrets import preview_token_label, unseal_credentials
from stackd.manager.core.writer import Writer
from stackd.manager.notify.sender import forge_token
from stackd.notify.commit_status import repository_api
from stackd.notify.token_expiry import forge_to_ask, read_expiry

log = logging.getLogger(__name__)

CHECK_SECONDS = 30.0
"""Interval at which the leader looks for replaced tokens. That takes no request."""

STORED_SINCE_LEVEL = 14

_LATEST = 2**63 - 1
"""The last instant that can be stored, in 2262. A forge may name a later one for a token that is meant to last."""


@dataclass(frozen=True, slots=True)
class _Answer:
    """`until` is None for a token without a known end."""

    until: Instant | None
    ask_again_at: Instant


class TokenExpiries:
    """Stores the expiry of each source's tokens in its status. A token goes only to the server of its repository."""

    def __init__(self, writer: Writer, keys: BlobSealer, clock: Clock, off_loop: OffLoop = asyncio.to_thread) -> None:
        self._writer = writer
        self._keys = keys
        self._clock = clock
        self._off_loop = off_loop
        self._answers: dict[str, dict[str, _Answer]] = {}
        """By source, and then by the token's fingerprint."""
        self.controller = Controller("token-expiries", self.reconcile, (), CHECK_SECONDS, delay_seconds=CHECK_SECONDS)

    async def reconcile(self) -> None:
        view = self._writer.view
        self._answers = {name: answers for name, answers in self._answers.items() if view.sources.get(name) is not None}
        if not view.supports(STORED_SINCE_LEVEL):
            return
        for source in view.sources.values():
            if source.kind is SourceKind.GIT and source.preview_of is None and source.suspension is None:
                self.controller.start_job(source.name, partial(self.update, source))

    async def update(self, source: Source) -> None:
        """Ask about those of a source's tokens that are due, and store the result if it has changed."""
        status = self._writer.view.source_statuses.get(source.name)
        if status is None:
            return
        answers = {known.fingerprint: _Answer(known.until, Instant(0)) for known in status.token_expiries}
        answers |= self._answers.get(source.name, {})
        current = {}
        expiries = []
        for use, token in self._tokens(source, status):
            fingerprint = self._keys.secret_digest(f"token for {source.location}: {token}".encode())[-16:]
            answer = answers.get(fingerprint) or _Answer(None, Instant(0))
            if self._clock.now() >= answer.ask_again_at:
                answer = await self._ask(source, status, token, answer.until)
            answers[fingerprint] = current[fingerprint] = answer
            if answer.until is not None:
                expiries.append(TokenExpiry(use=use, fingerprint=fingerprint, until=answer.until))
        self._answers[source.name] = current
        if tuple(expiries) != status.token_expiries:
            await self._writer.submit(ReportTokenExpiries(source=source.name, expiries=tuple(expiries)))

    def _tokens(self, source: Source, status: SourceStatus) -> Iterator[tuple[TokenUse, str]]:
        """Yield the tokens that can be read. The others are reported by the work that needs them."""
        with suppress(StackdError):
            if token := unseal_credentials(source, self._keys).token:
                yield TokenUse.FETCH, token
        if status.outlets.token:
            with suppress(StackdError):
                yield TokenUse.STATUSES, forge_token(self._writer.view, self._keys, source, status.outlets)
        if source.previews is not None and source.previews.sealed_token:
            with suppress(StackdError):
                yield (
                    TokenUse.PREVIEWS,
                    self._keys.open_blob(source.previews.sealed_token, preview_token_label(source)).decode(),
                )

    async def _ask(self, source: Source, status: SourceStatus, token: str, known: Instant | None) -> _Answer:
        """Ask the forge. A failure leaves what is `known`, because an expired token can't ask."""
        now = self._clock.now()
        of_previews = source.previews.forge if source.previews is not None else ""
        forge = forge_to_ask(source.location, status.outlets.forge or of_previews, token)
        if forge is None:
            return _Answer(known, now)  # the settings may name the forge later
        try:
            api = repository_api(forge, source.location, token, status.outlets.api)
            expiry = await self._off_loop(read_expiry, api, unseal_credentials(source, self._keys).authority)
        except StackdError as error:
            log.info("cannot find out when a token expires: source=%s reason=%s", source.name, error.message)
            return _Answer(known, after(now, DAY if error.retry is Retry.NEVER else HOUR))
        until = Instant(min(int(expiry.timestamp()) * SECOND, _LATEST)) if expiry is not None else None
        return _Answer(until, after(now, DAY))
