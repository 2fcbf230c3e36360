"""Runs nftables rulesets through libnftables (about 1 ms per transaction), or through the `nft` command (20 ms) as a fallback.

Both take the same text, so rules can be read and tested as text. Each ruleset is applied atomically.
"""

from __future__ import annotations

import ctypes
import errno
import json
import os
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache, partial
from typing import Any, Protocol

from stackd.base.errors import StackdError
from stackd.net.kernel import namespaces
from stackd.net.kernel.codec import HEADER_BYTES, REQUEST, encode, split_attributes
from stackd.net.kernel.low_fds import LowDescriptors
from stackd.net.kernel.netlink import NETLINK_NETFILTER, NetlinkSocket
from stackd.net.kernel.nft_messages import table_request
from stackd.net.kernel.programs import find_program

_LIBRARY = "libnftables.so.1"

_NFT_MSG_NEWTABLE, _NFT_MSG_NEWGEN, _NFTA_GEN_ID = 0xA00, 0xA0F, 1
_SOL_NETLINK, _NETLINK_CAP_ACK = 270, 10
_OUTPUT_JSON, _OUTPUT_TERSE = 1 << 4, 1 << 11
_NEVER = -1
"""Placeholder for the kernel's nftables generation counter, used until stackd has loaded rules for the first time."""


class NftFailed(StackdError):
    """An nftables ruleset was rejected, and none of it was applied."""

    def __init__(self, text: str) -> None:
        super().__init__("net.nftables", f"nftables: {text.strip().splitlines()[0] if text.strip() else 'unknown error'}")


class Nft(Protocol):
    """Runs nftables transactions, one at a time. Not thread-safe."""

    def run(self, ruleset: str) -> str:
        """Run the nft commands in `ruleset` as one atomic transaction and return their output. Raises NftFailed."""
        ...

    def list_objects(self, what: str) -> list[dict[str, Any]]:
        """Return the objects that `nft --json --terse list WHAT` prints. Raises NftFailed."""
        ...

    def close(self) -> None: ...


def has_nft() -> bool:
    """Return True if libnftables or the `nft` program is installed."""
    try:
        _library()
    except OSError:
        return find_program("nft") is not None
    return True


def open_nft(namespace: str = "") -> Nft | None:
    """Return an object that runs nftables commands through libnftables or the `nft` program, or None if neither is installed.

    Rules apply to the caller's network namespace, or to the one at the path `namespace`, which must remain valid.
    """
    try:
        library = _library()
    except OSError:
        pass
    else:
        opened = namespaces.inside(namespace, lambda: _context(library)) if namespace else _context(library)
        if opened is not None:
            return _Library(library, *opened)
    command = find_program("nft")
    return _Command(command, namespace) if command else None


class OwnedTable:
    """An nftables table that only stackd writes, and always replaces whole. Thread-safe.

    `table` is the family and name, such as "ip stackd0". libnftables is opened on first use."""

    def __init__(self, table: str) -> None:
        self._table = table
        self._nft: Nft | None = None
        self._lock = threading.Lock()
        self._ruleset = ""
        self._listing = ""

    @property
    def is_available(self) -> bool:
        """Return True if libnftables or the `nft` command is installed."""
        with self._lock:
            self._nft = self._nft or open_nft()
            return self._nft is not None

    def replace(self, ruleset: str) -> None:
        """Replace the table with its definition in `ruleset` in one transaction; "" deletes the table. Raises NftFailed."""
        with self._lock:
            self._nft = self._nft or open_nft()
            if self._nft is None and ruleset:
                raise NftFailed("neither libnftables nor the nft command is installed")
            if self._nft is not None and (ruleset or self._list()):
                self._load(self._nft, ruleset)
            self._ruleset = ruleset

    def repair(self) -> bool:
        """Load the table again if another program has changed or deleted it, and return True in that case. Raises NftFailed."""
        with self._lock:
            if self._nft is None or not self._ruleset or self._list() == self._listing:
                return False
            self._load(self._nft, self._ruleset)
            return True

    def _load(self, nft: Nft, ruleset: str) -> None:
        nft.run(f"add table {self._table}\ndelete table {self._table}\n{ruleset}")
        self._listing = self._list()

    def _list(self) -> str:
        """Return the table's listing, or "" if there is none. Without root, libnftables would print an error itself."""
        try:
            return self._nft.run(f"list table {self._table}") if self._nft is not None and os.geteuid() == 0 else ""
        except NftFailed:
            return ""  # the table doesn't exist


class RulesetWatcher(NetlinkSocket):
    """Detects external changes to the nftables ruleset of the caller's network namespace. Raises OSError without nftables."""

    def __init__(self) -> None:
        super().__init__(NETLINK_NETFILTER)
        self._socket.setsockopt(_SOL_NETLINK, _NETLINK_CAP_ACK, 1)  # don't echo rejected messages in errors
        self._expected = _NEVER

    def generation(self) -> int:
        """Return the ruleset generation, which changes with every nftables transaction in the namespace."""
        kind, message = self.ask(_generation_request())
        if kind != _NFT_MSG_NEWGEN:
            raise OSError(errno.EPROTO, "cannot read the nftables ruleset generation")
        return int.from_bytes(split_attributes(message, HEADER_BYTES + 4)[_NFTA_GEN_ID])

    def has_table(self, table: str) -> bool:
        """Return True if a table such as "inet stackd" exists. Its family must be `inet`."""
        kind, _ = self.ask(table_request(table.removeprefix("inet ")))
        return kind == _NFT_MSG_NEWTABLE

    def load(self, batch: bytes) -> None:
        """Apply a batch of nftables netlink messages atomically. Raises OSError.

        This object's long-lived socket is reused, because closing a socket after a change takes the kernel 10 ms.
        """
        self.send_batch(batch)

    @contextmanager
    def changing(self) -> Iterator[None]:
        """Treat nftables changes made within the `with` block as stackd's own, so that they aren't reported as changes by
        another program. Earlier external changes are still detected.
        """
        is_unchanged = self._expected == _NEVER or self._expected == self.generation()
        yield
        if is_unchanged:
            self._expected = self.generation()

    def has_changed(self) -> bool:
        """Return True if another process has changed any nftables rules since ours were loaded."""
        return self._expected != _NEVER and self._expected != self.generation()

    @contextmanager
    def checking(self) -> Iterator[None]:
        """Count the changes so far as checked, unless the block raises. Changes during the block are reported next time."""
        generation = self.generation()
        yield
        self._expected = generation


def _parse_listing(text: str) -> list[dict[str, Any]]:
    try:
        return list(json.loads(text)["nftables"])
    except (ValueError, KeyError) as error:
        raise NftFailed(f"cannot parse the JSON listing of the ruleset: {error}") from error


@cache
def _generation_request() -> bytes:
    return encode("NFT_MSG_GETGEN", REQUEST, {})


@cache
def _library() -> ctypes.CDLL:
    """Load libnftables(3) once and declare its function signatures. Raises OSError."""
    library = ctypes.CDLL(_LIBRARY)
    library.nft_ctx_new.restype = ctypes.c_void_p
    library.nft_ctx_new.argtypes = [ctypes.c_uint32]
    library.nft_run_cmd_from_buffer.argtypes = [ctypes.c_void_p, ctypes.c_char_p]
    library.nft_ctx_free.argtypes = [ctypes.c_void_p]
    library.nft_ctx_output_set_flags.argtypes = [ctypes.c_void_p, ctypes.c_uint]
    for name in ("output", "error"):
        getattr(library, f"nft_ctx_buffer_{name}").argtypes = [ctypes.c_void_p]
        getter = getattr(library, f"nft_ctx_get_{name}_buffer")
        getter.argtypes = [ctypes.c_void_p]
        getter.restype = ctypes.c_char_p
    return library


_descriptors = LowDescriptors()

_closers = threading.BoundedSemaphore(16)

_library_lock = threading.Lock()
"""All contexts share one cache of interface names, which each command and each `nft_ctx_free` frees. Two such calls at once can
crash the process.
"""


def _context(library: ctypes.CDLL) -> tuple[int, int] | None:
    """Create a libnftables context in the calling thread's network namespace, and return it with its socket's descriptor.
    Return None if too many are open.
    """
    return _descriptors.use(lambda: int(library.nft_ctx_new(0)), partial(_free_context, library))


def _free_context(library: ctypes.CDLL, context: int) -> None:
    with _library_lock:
        library.nft_ctx_free(context)


class _Library:
    """Runs nftables transactions in a libnftables context."""

    def __init__(self, library: ctypes.CDLL, context: int, descriptor: int) -> None:
        self._library = library
        self._context = context
        self._descriptor = descriptor
        library.nft_ctx_buffer_output(self._context)
        library.nft_ctx_buffer_error(self._context)

    def run(self, ruleset: str) -> str:
        with _library_lock:
            code = self._library.nft_run_cmd_from_buffer(self._context, ruleset.encode())
        output: bytes = self._library.nft_ctx_get_output_buffer(self._context)
        error: bytes = self._library.nft_ctx_get_error_buffer(self._context)
        if code != 0:
            raise NftFailed(error.decode(errors="replace"))
        return output.decode(errors="replace")

    def list_objects(self, what: str) -> list[dict[str, Any]]:
        self._library.nft_ctx_output_set_flags(self._context, _OUTPUT_JSON | _OUTPUT_TERSE)
        try:
            return _parse_listing(self.run(f"list {what}"))
        finally:
            self._library.nft_ctx_output_set_flags(self._context, 0)

    def close(self) -> None:
        """Free the libnftables context in a background thread, because closing its socket takes the kernel 10 ms after a rule
        change.

        If many contexts are already being freed, block instead.
        """
        if _closers.acquire(blocking=False):
            threading.Thread(target=self._close, name="nftables", daemon=True).start()
        else:
            self._free()

    def _close(self) -> None:
        try:
            self._free()
        finally:
            _closers.release()

    def _free(self) -> None:
        _descriptors.release(self._descriptor, partial(_free_context, self._library, self._context))


class _Command:
    """Runs each nftables transaction in a new `nft` process."""

    def __init__(self, command: str, namespace: str = "") -> None:
        self._command = command
        self._namespace = namespace

    def run(self, ruleset: str, *options: str) -> str:
        action = partial(self._run, ruleset, *options)
        return namespaces.inside(self._namespace, action) if self._namespace else action()

    def list_objects(self, what: str) -> list[dict[str, Any]]:
        return _parse_listing(self.run("", "--json", "--terse", "list", *what.split()))

    def close(self) -> None:
        """Do nothing on close, because running the `nft` command holds no resources."""

    def _run(self, ruleset: str, *options: str) -> str:
        command = [self._command, *(options or ("-f", "-"))]
        done = subprocess.run(command, input=ruleset, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise NftFailed(done.stderr)
        return done.stdout
