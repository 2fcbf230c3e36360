"""Online backups of the cluster state.

A backup reads an immutable snapshot of the state, so it is consistent however long the transfer takes. It includes this
manager's key file, so unless autolock is on, it reveals the key that encrypts the cluster's secrets.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable

from stackd.manager.core.writer import Writer
from stackd.raft.backup import encode_backup
from stackd.raft.consensus import Cluster, SnapshotView
from stackd.raft.sealing import Sealer


class StateBackupReader:
    """Produces backups of the cluster state. `sealer` encrypts them with the cluster key, and `key_file` returns this manager's
    key file.
    """

    def __init__(self, writer: Writer, consensus: Cluster, sealer: Sealer, key_file: Callable[[], bytes]) -> None:
        self._writer = writer
        self._consensus = consensus
        self._sealer = sealer
        self._key_file = key_file

    async def read(self) -> AsyncIterator[bytes]:
        """Yield the bytes of a cluster state backup that includes every write acknowledged so far.

        Raises NotLeader, StorageFailed or Unavailable("raft.backup.moved").
        """
        await self._writer.applied.wait_for(await self._consensus.read_barrier())
        frozen = self._writer.store.freeze()
        content = await self._consensus.content(SnapshotView(index=frozen.index, chunks=frozen.chunks))
        parts = encode_backup(content, self._sealer, self._key_file())
        while (part := await asyncio.to_thread(next, parts, None)) is not None:
            yield part
