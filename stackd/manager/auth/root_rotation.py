"""Completion of a root CA rotation, once every node uses a certificate signed by the new root.

The dispatcher sends the new root to the nodes (`dispatcher/node_config.py`), which then renew their certificates. A node that
is down trusts only the old root, so it blocks the rotation until it returns or is removed (semantics 20).
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from stackd.base.errors import Refused
from stackd.engine.admit.commands.access.ca import nodes_with_old_root
from stackd.engine.admit.inputs import FinishRootRotation, Rejected
from stackd.engine.state.view import View
from stackd.manager.auth.issuer import Issuer
from stackd.manager.core.interfaces import Submit

log = logging.getLogger(__name__)


class RootRotationReconciler:
    """Reconciler that finishes a root CA rotation. Runs only on the leader."""

    def __init__(self, view: Callable[[], View], submit: Submit, issuer: Issuer) -> None:
        self._view = view
        self._submit = submit
        self._issuer = issuer

    async def reconcile(self) -> None:
        """Finish a root CA rotation once all nodes have a certificate from the new root. Raises Refused if the CA record
        changed concurrently; the next pass retries.
        """
        authority = self._view().authority
        if authority is None or authority.rotation is None or nodes_with_old_root(self._view()):
            return
        finish = FinishRootRotation(sealed_secrets=self._issuer.with_new_tokens(), version=authority.version)
        reply = await self._submit(finish)
        if isinstance(reply, Rejected):
            raise Refused(reply.code, reply.message)
        log.info("root rotated: issuer=%s", authority.rotation.issuer)
