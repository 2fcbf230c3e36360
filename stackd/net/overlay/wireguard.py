"""Encrypted ways between hosts: WireGuard, by the kernel or, where that has none, by the program `wireguard-go`.

The `wg` command speaks to both. Device and program outlive the daemon, as the tasks do. A host's address on the encrypted way
follows from its usual one, so nobody has to give them out.

A host changes its key when it is old, or when people ask for that: it makes the next one, managers tell all others, and once
these are ready they say that it counts (`engine.state.nodekeys`). Then this host changes over, and so do the others.
"""

from __future__ import annotations

import errno
import hashlib
import logging
import math
import os
import random
import shutil
import socket
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv6Address, IPv6Interface, ip_address
from pathlib import Path

from stackd.engine.state import nodekeys
from stackd.net.desired_state import Peer
from stackd.net.kernel.netlink import Netlink
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

PORT = 2378
"""The UDP port of the hosts."""

KEY_SECONDS = 7 * 24 * 3600.0
"""How old a key gets. What is sent is encrypted with others that follow from it, and change every two minutes."""

OVERHEAD = 80
"""Bytes that are added to each packet between hosts with IPv6 addresses; with IPv4 they are 20 fewer."""

MTU = 1420
"""What WireGuard leaves of 1500 bytes, whatever the IP version."""

_PREFIX = int(IPv6Address("fd53:7461:636b:6400::"))
"""A local prefix of our own (RFC 4193)."""

_TUNNEL_DEVICE = Path("/dev/net/tun")
_APPEAR_SECONDS = 3.0

_UNUSED = "unused"
"""In place of a round: nobody has seen the key yet."""

_DISCARD = 9
"""The port where nobody listens (RFC 863)."""

_GREETINGS = 8
"""How often a host that doesn't answer under a new key is greeted again. That covers the five seconds after which WireGuard
repeats a handshake by itself."""

_GREETING_SECONDS = (0.4, 0.8)
"""The pause between two greetings: longer than a round trip, and by chance, so that two hosts don't keep in step."""


def inner_address(host: str) -> str:
    """Where a host is on the encrypted way."""
    address = ip_address(host)
    number = int(address) if address.version == 4 else int.from_bytes(hashlib.sha256(address.packed).digest()[:8])
    return str(IPv6Address(_PREFIX | number))


class WireGuard:
    """The encrypted way of one data directory, `owner`. Not for use by two threads at once."""

    def __init__(self, owner: Path) -> None:
        self.device = f"sdwg{hashlib.sha256(os.fsencode(owner)).hexdigest()[:8]}"
        self._file = owner / "wireguard"
        self._next_file = owner / "wireguard-next"
        self._round_file = owner / "wireguard-round"
        self._peers: Sequence[Peer] = ()
        self.key = ""
        """This host's public key; "" if it can't encrypt."""
        self._next = ""
        """The one that it is about to use."""
        self.greet_at = math.inf
        """When `greet_again` is due, by `time.monotonic`."""
        self._others: Sequence[Peer] = ()
        self._greetings_left = 0

    def open(self) -> str:
        """Find out whether this host can encrypt; why not, "" if it can."""
        if _program("wg") is None:
            return "the command wg isn't installed (wireguard-tools)"
        with Netlink() as netlink:
            there = any(link.name == self.device for link in netlink.links())
            in_kernel = there or _make(netlink, self.device)
            if in_kernel and not there:
                netlink.delete(self.device)
        if not in_kernel and (_program("wireguard-go") is None or not _TUNNEL_DEVICE.exists()):
            return "the kernel has no WireGuard, and wireguard-go isn't installed"
        try:
            if not self._file.exists():
                _make_key(self._file)
                self._round_file.write_text(_UNUSED)
            self.key = _public(self._file)
            self._next = _public(self._next_file) if self._next_file.exists() else ""
        except OSError as error:
            return f"no key can be made: {error}"
        return ""

    @property
    def words(self) -> tuple[str, ...]:
        """What managers have to know of the keys."""
        if not self.key:
            return ()
        coming = (f"{nodekeys.NEXT}{self._next}",) if self._next else ()
        ready = nodekeys.ready_for(peer.next for peer in self._peers if peer.next != self._next)
        number = self._round()
        done = (f"{nodekeys.ROUND}{number}",) if number else ()
        return (f"{nodekeys.KEY}{self.key}", *coming, *((ready,) if ready else ()), *done)

    def settle(self, peers: Sequence[Peer], key_round: int = 0) -> None:
        """Have a way to each of these hosts; this one is among them. Without any there is none. Hosts were asked for new keys
        `key_round` times. Raises OSError."""
        here = next((peer for peer in peers if peer.key in (self.key, self._next)), None)
        others = [peer for peer in peers if peer is not here]
        if has_turned := here is not None and here.key == self._next:
            self._turn(key_round)
        elif here is not None:
            self._grow_old(key_round)
        with Netlink() as netlink:
            if here is None or not others:
                netlink.delete(self.device)  # the program ends with it
                self._peers = self._others = ()
                return
            if not any(link.name == self.device for link in netlink.links()):
                self._start(netlink, here)
            elif self._peers == peers:
                return
        # `setconf` forgets all handshakes, so `greet_again` sees only those under the new key.
        _run("wg", "setconf" if has_turned else "syncconf", self.device, "/dev/stdin", said=self._configuration(others))
        self._peers, self._others = tuple(peers), others
        if has_turned:
            self._greetings_left = _GREETINGS
            self._greet(others)

    def greet_again(self) -> None:
        """Begin a new handshake with each host that hasn't answered under our new key. Raises OSError.

        All hosts hear of new keys at the same moment, so two of them often begin a handshake at once. Then both fail, and
        WireGuard begins no other for five seconds, unless the peer is removed and added again."""
        self.greet_at = math.inf
        if not self._others:
            return
        handshakes = dict(line.split() for line in _run("wg", "show", self.device, "latest-handshakes").splitlines())
        if silent := [peer for peer in self._others if handshakes.get(peer.key, "0") == "0"]:
            _run("wg", "set", self.device, *(word for peer in silent for word in ("peer", peer.key, "remove")))
            try:
                _run("wg", "addconf", self.device, "/dev/stdin", said="".join(map(_section, silent)))
            except OSError:
                self._peers = ()  # the next look puts them back
                raise
            self._greetings_left -= 1
            self._greet(silent)

    def _greet(self, peers: Sequence[Peer]) -> None:
        """Have the first packet under a new key go out at once: a host that only answers would wait until others have given
        up the old one."""
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as greeting:
            for peer in peers:
                with suppress(OSError):
                    greeting.sendto(b"", (inner_address(peer.host), _DISCARD))
        if self._greetings_left:
            self.greet_at = time.monotonic() + random.uniform(*_GREETING_SECONDS)

    def _configuration(self, others: Sequence[Peer]) -> str:
        own = f"[Interface]\nPrivateKey = {self._file.read_text().strip()}\nListenPort = {PORT}\n"
        return own + "".join(map(_section, others))

    def _turn(self, key_round: int) -> None:
        """The next key counts from now on."""
        os.replace(self._next_file, self._file)
        self.key, self._next = self._next, ""
        self._round_file.write_text(str(key_round))
        log.info("another key for encrypted networks: key=%s", self.key)

    def _grow_old(self, key_round: int) -> None:
        """Make the next key if this one has to go."""
        if self._next:
            return
        if self._round_file.exists() and self._round_file.read_text() == _UNUSED:
            self._round_file.write_text(str(key_round))
        elif self._round() < key_round or time.time() - self._file.stat().st_mtime > KEY_SECONDS:
            _make_key(self._next_file)
            self._next = _public(self._next_file)

    def _round(self) -> int:
        """For which time of asking the key was made."""
        try:
            text = self._round_file.read_text()
        except FileNotFoundError:
            return 0  # it is of an earlier version
        return int(text) if text.isdecimal() else 0

    def _start(self, netlink: Netlink, here: Peer) -> None:
        if not _make(netlink, self.device):
            environment = {**os.environ, "WG_I_PREFER_BUGGY_USERSPACE_TO_POLISHED_KMOD": "1"}
            program = _program("wireguard-go") or "wireguard-go"
            quiet = subprocess.DEVNULL
            subprocess.run([program, self.device], check=True, env=environment, stdin=quiet, stdout=quiet, stderr=quiet)
        deadline = time.monotonic() + _APPEAR_SECONDS
        while not any(link.name == self.device for link in netlink.links()):
            if time.monotonic() > deadline:
                raise OSError(errno.ENODEV, "wireguard-go makes no device")
            time.sleep(0.01)
        index = netlink.index(self.device)
        netlink.add_address(index, IPv6Interface(f"{inner_address(here.host)}/64"))
        netlink.set_up(index)


def _make_key(path: Path) -> None:
    write_atomic(path, _run("wg", "genkey").encode(), mode=0o600)


def _public(path: Path) -> str:
    return _run("wg", "pubkey", said=path.read_text()).strip()


def _section(peer: Peer) -> str:
    """Another host in the words of `wg`. Its next key may shake hands already, but nothing is sent under it."""
    host = f"[{peer.host}]" if ":" in peer.host else peer.host
    text = f"[Peer]\nPublicKey = {peer.key}\nEndpoint = {host}:{PORT}\nAllowedIPs = {inner_address(peer.host)}/128\n"
    return text + (f"[Peer]\nPublicKey = {peer.next}\nEndpoint = {host}:{PORT}\n" if peer.next else "")


def _make(netlink: Netlink, name: str) -> bool:
    """Whether the kernel makes such a device."""
    try:
        netlink.add_link(name, "wireguard")
    except OSError as error:
        if error.errno in (errno.EOPNOTSUPP, errno.EPERM):
            return False
        raise
    return True


def _program(name: str) -> str | None:
    return shutil.which(name) or shutil.which(name, path="/usr/sbin:/sbin")


def _run(name: str, *arguments: str, said: str = "") -> str:
    """What a program answers. Raises OSError with its words."""
    done = subprocess.run([_program(name) or name, *arguments], input=said, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise OSError(errno.EIO, done.stderr.strip() or f"{name} failed")
    return done.stdout
