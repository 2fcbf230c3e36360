"""Encryption between hosts with WireGuard: the kernel module, or `wireguard-go` where that is missing.

The `wg` command configures both. The device and the process outlive the daemon, as tasks do. Encrypted networks use an IPv6
address that is derived from the host's. While the cluster encrypts all traffic, the device also has the node's stable address.

A host rotates its key when the key is old or a user requests it. The host generates the next key, and managers distribute it.
Once all other hosts are ready, managers activate it (`engine.state.nodekeys`), and every host switches over.
"""

from __future__ import annotations

import errno
import hashlib
import logging
import math
import os
import random
import socket
import subprocess
import time
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv4Interface, IPv6Interface
from pathlib import Path

from stackd.engine.state.networks import network_keys
from stackd.engine.state.values.tunnel_stage import TUNNEL_ADDRESSES
from stackd.net.constants import TUNNEL_NETWORK, WIREGUARD_DEVICE_PREFIX, WIREGUARD_PORT
from stackd.net.desired_state import WireGuardPeer
from stackd.net.firewall.reconciler import sync_firewall
from stackd.net.kernel.netlink import Netlink
from stackd.net.kernel.programs import find_program, run_program
from stackd.net.overlay.wireguard_config import LivePeer, inner_address, parse_dump, render_peers, tunnel_address
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

MAX_KEY_AGE_SECONDS = 7 * 24 * 3600.0
"""Maximum age of a host's static key. Traffic is encrypted with session keys that derive from it and change every two
minutes.
"""

OVERHEAD = 80
"""Bytes that WireGuard adds to each packet over IPv6. Over IPv4 it adds 20 fewer."""

MTU = 1420
"""MTU of the WireGuard device on a 1500-byte path, for either IP version."""

_Interface = IPv4Interface | IPv6Interface

_TUNNEL_DEVICE = Path("/dev/net/tun")
_DEVICE_TIMEOUT_SECONDS = 3.0

_UNUSED = "unused"
"""Marker stored instead of the rotation number of a host's first WireGuard key until managers have published that key. An
unpublished key needs no rotation.
"""

_DISCARD = 9
"""UDP port of the discard protocol (RFC 863)."""

_HANDSHAKE_RETRIES = 8
"""Maximum number of handshake retries after a key rotation or with a new peer. They cover the five seconds until WireGuard
retries by itself.
"""

_HANDSHAKE_DELAY_SECONDS = (0.4, 0.8)
"""Range of the delay between handshake retries. It exceeds a round trip, and is random so that two hosts don't collide
again.
"""


def payload_mtu(outer: int) -> int:
    """Return the size of the largest packet that WireGuard carries over a path with the MTU `outer`. WireGuard pads packets to
    a multiple of 16 bytes, but not beyond its device's MTU.
    """
    room = outer - OVERHEAD
    if room >= MTU:
        return MTU
    return room - room % 16


def wireguard_obstacle(device: str) -> str:
    """Return the reason why this host can't have the WireGuard device with this name, or ""."""
    if find_program("wg") is None:
        return "the wg command is not installed (package wireguard-tools)"
    with Netlink() as netlink:
        if netlink.has(device):
            return ""
        if _add_kernel_device(netlink, device):
            netlink.delete(device)
            return ""
    if find_program("wireguard-go") is None:
        return "the kernel does not support WireGuard, and wireguard-go is not installed"
    if not _TUNNEL_DEVICE.exists():
        return f"the kernel does not support WireGuard, and wireguard-go needs {_TUNNEL_DEVICE}, which is missing"
    return ""


class WireGuard:
    """Manages the WireGuard device and keys with which a daemon encrypts overlay traffic between hosts. The keys are stored in
    its data directory `owner`. Not thread-safe.
    """

    def __init__(self, owner: Path) -> None:
        self.device = f"{WIREGUARD_DEVICE_PREFIX}{hashlib.sha256(os.fsencode(owner)).hexdigest()[:8]}"
        self._file = owner / "wireguard"
        self._next_file = owner / "wireguard-next"
        self._round_file = owner / "wireguard-round"
        self._may_have_device = True
        self._peers: Sequence[WireGuardPeer] = ()
        self.key = ""
        """This host's public key, or "" if WireGuard is unavailable."""
        self._next = ""
        """This host's next WireGuard public key, during a key rotation."""
        self.retry_at = math.inf
        """The `time.monotonic` time at which WireGuard handshakes that haven't completed since a key rotation are retried."""
        self._others: Sequence[WireGuardPeer] = ()
        self._retries_left = 0
        self._addresses: tuple[_Interface, ...] = ()

    def open(self) -> str:
        """Check that WireGuard is available, and load or generate the key. Return the reason for a failure, or ""."""
        if obstacle := wireguard_obstacle(self.device):
            return obstacle
        try:
            if not self._file.exists():
                _make_key(self._file)
                self._round_file.write_text(_UNUSED)
            self.key = _public_key(self._file)
            self._next = _public_key(self._next_file) if self._next_file.exists() else ""
        except OSError as error:
            return f"cannot create a WireGuard key: {error}"
        return ""

    @property
    def features(self) -> tuple[str, ...]:
        """Return the strings that this node adds to its reported feature list to tell managers its WireGuard public keys and
        its progress in a key rotation.
        """
        if not self.key:
            return ()
        next_key = (f"{network_keys.NEXT}{self._next}",) if self._next else ()
        ready = network_keys.ready_feature(peer.next for peer in self._peers if peer.next != self._next)
        number = self._round()
        done = (f"{network_keys.ROUND}{number}",) if number else ()
        return (f"{network_keys.KEY}{self.key}", *next_key, *((ready,) if ready else ()), *done)

    def sync(
        self, peers: Sequence[WireGuardPeer], key_round: int = 0, *, has_encrypted_network: bool = True, repairs: bool = False
    ) -> None:
        """Configure the WireGuard device for `peers`, which include this host, or delete the device if there are no other
        peers. Also advance this host's key rotation.

        `key_round` is the number of key rotations that users have requested so far. With `repairs`, the device's addresses are
        read even if nothing has changed. Raises OSError.
        """
        local = next((peer for peer in peers if peer.key in (self.key, self._next)), None)
        others = [peer for peer in peers if peer is not local]
        if has_rotated := local is not None and local.key == self._next:
            self._activate_next_key(key_round)
        elif local is not None:
            self._rotate_if_due(key_round)
        if local is None or not others:
            self._delete_device()
            return
        self._may_have_device = True
        addresses = _device_addresses(local, has_encrypted_network=has_encrypted_network)
        with Netlink() as netlink:
            if not netlink.has(self.device):
                self._peers = self._others = ()
                self._addresses = ()
                self._start(netlink)
            if repairs or addresses != self._addresses:
                self._set_addresses(netlink, addresses)
        if self._peers != peers:
            self._configure(others, has_rotated=has_rotated)
            self._peers = tuple(peers)

    def _configure(self, others: Sequence[WireGuardPeer], *, has_rotated: bool) -> None:
        """Give the device its key and its peers, and start the handshakes that are due."""
        live = self._live_peers()
        text = f"[Interface]\nPrivateKey = {self._file.read_text().strip()}\nListenPort = {WIREGUARD_PORT}\n"
        text += render_peers(others, self._others, live, time.time())
        # `setconf` resets all handshakes, so `retry_handshakes` sees only those with the new key.
        run_program("wg", "setconf" if has_rotated else "syncconf", self.device, "/dev/stdin", stdin=text)
        self._others = others
        has_new_peer = any(peer.tunnel is not None and inner_address(peer) not in live for peer in others)
        if has_rotated or has_new_peer:
            self._retries_left = _HANDSHAKE_RETRIES
            self._trigger_handshakes(others)

    def _live_peers(self) -> dict[str, LivePeer]:
        return parse_dump(run_program("wg", "show", self.device, "dump"))

    def _set_addresses(self, netlink: Netlink, wanted: tuple[_Interface, ...]) -> None:
        """Bring the device up with exactly these addresses.

        If the device disappears, as it does with wireguard-go's process, packets for the tunnel would follow the default route
        in clear text. Unreachable routes prevent that, also without a daemon.
        """
        index = netlink.index(self.device)
        present = {address for link, address in netlink.addresses() if link == index and not address.is_link_local}
        netlink.set_up(index)
        for address in present.difference(wanted):
            netlink.delete_address(index, address)
        for address in wanted:
            if address not in present:
                netlink.add_address(index, address)
            netlink.add_unreachable_route(address.network)  # another program may have removed only the route
        if present != set(wanted):
            sync_firewall()
        self._addresses = wanted

    def _delete_device(self) -> None:
        """Delete the WireGuard device, unless it is known to be absent: even a failing request waits for the kernel's lock on
        all interfaces.
        """
        if self._may_have_device:
            with Netlink() as netlink:
                if netlink.delete(self.device):  # wireguard-go exits when its device is deleted
                    for network in (TUNNEL_ADDRESSES, TUNNEL_NETWORK):
                        with suppress(OSError):  # the device had no address in it
                            netlink.delete_unreachable_route(network)
                    sync_firewall()
        self._may_have_device = False
        self._peers = self._others = ()

    def retry_handshakes(self) -> None:
        """Restart the WireGuard handshake with each peer that hasn't completed one since it was added, or since this host
        rotated its key. Raises OSError.

        All hosts learn of new keys at the same moment, so two often start a handshake simultaneously. Both then fail, and
        WireGuard waits five seconds before the next unless the peer is removed and added again.
        """
        self.retry_at = math.inf
        if not self._others:
            return
        live = self._live_peers()
        greeted = {peer.key for peer in live.values() if peer.handshake_at}
        if silent := [peer for peer in self._others if peer.key not in greeted]:
            run_program("wg", "set", self.device, *(word for peer in silent for word in ("peer", peer.key, "remove")))
            try:
                run_program("wg", "addconf", self.device, "/dev/stdin", stdin=render_peers(silent, (), live, time.time()))
            except OSError:
                self._peers = ()  # the next drift check adds the peers again
                raise
            self._retries_left -= 1
            self._trigger_handshakes(silent)

    def _trigger_handshakes(self, peers: Sequence[WireGuardPeer]) -> None:
        """Send each peer an empty packet, to trigger a WireGuard handshake right after a key rotation. Otherwise a host that
        only answers requests would wait until the old session key expires.
        """
        for peer in peers:
            address = inner_address(peer)
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as sender:
                sender.sendto(b"", (address, _DISCARD))
        if self._retries_left:
            self.retry_at = time.monotonic() + random.uniform(*_HANDSHAKE_DELAY_SECONDS)

    def _activate_next_key(self, key_round: int) -> None:
        """Make this host's next WireGuard key the current one."""
        os.replace(self._next_file, self._file)
        self.key, self._next = self._next, ""
        self._round_file.write_text(str(key_round))
        log.info("rotated the WireGuard key for encrypted networks: key=%s", self.key)

    def _rotate_if_due(self, key_round: int) -> None:
        """Generate the next WireGuard key if the current one is too old or a rotation was requested."""
        if self._next:
            return
        if self._round_file.exists() and self._round_file.read_text() == _UNUSED:
            self._round_file.write_text(str(key_round))
        elif self._round() < key_round or time.time() - self._file.stat().st_mtime > MAX_KEY_AGE_SECONDS:
            _make_key(self._next_file)
            self._next = _public_key(self._next_file)

    def _round(self) -> int:
        """Return how many cluster-wide key rotations had been requested when this host's current WireGuard key came into use,
        or 0 if that is unknown.
        """
        try:
            text = self._round_file.read_text()
        except FileNotFoundError:
            return 0  # the key was stored without its round
        return int(text) if text.isdecimal() else 0

    def _start(self, netlink: Netlink) -> None:
        if not _add_kernel_device(netlink, self.device):
            environment = {**os.environ, "WG_I_PREFER_BUGGY_USERSPACE_TO_POLISHED_KMOD": "1"}
            command = [find_program("wireguard-go") or "wireguard-go", self.device]
            quiet = subprocess.DEVNULL
            # In the daemon's session, it would end with a Ctrl-C that is meant for the daemon.
            subprocess.run(
                command, check=False, env=environment, stdin=quiet, stdout=quiet, stderr=quiet, start_new_session=True
            )
        deadline = time.monotonic() + _DEVICE_TIMEOUT_SECONDS
        while not netlink.has(self.device):
            if time.monotonic() > deadline:
                raise OSError(errno.ENODEV, "wireguard-go did not create its device")
            time.sleep(0.01)


def _device_addresses(local: WireGuardPeer, *, has_encrypted_network: bool) -> tuple[_Interface, ...]:
    """Return this host's addresses inside the tunnel. It has one of IPv6 only if it needs it, because IPv6 may be disabled."""
    derived = IPv6Interface(f"{tunnel_address(local.host)}/{TUNNEL_NETWORK.prefixlen}")
    if ":" in inner_address(local):
        return (derived,)
    stable = IPv4Interface(f"{inner_address(local)}/{TUNNEL_ADDRESSES.prefixlen}")
    return (stable, derived) if has_encrypted_network else (stable,)


def _make_key(path: Path) -> None:
    write_atomic(path, run_program("wg", "genkey").encode(), mode=0o600)


def _public_key(path: Path) -> str:
    return run_program("wg", "pubkey", stdin=path.read_text()).strip()


def _add_kernel_device(netlink: Netlink, name: str) -> bool:
    """Create a kernel WireGuard device. Return False if the kernel doesn't support or permit it."""
    try:
        netlink.add_link(name, "wireguard")
    except OSError as error:
        if error.errno in (errno.EOPNOTSUPP, errno.EPERM):
            return False
        raise
    return True
