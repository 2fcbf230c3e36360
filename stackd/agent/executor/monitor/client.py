"""The connection between a one-off command and the client that is attached to it through the daemon.

The daemon sends `attach` before the task starts. The monitor replies with the console socket, and from then on sends the task's
output on that connection as well as to the log. Each frame is the stream's letter, a length of four bytes, and the data.

The console socket leads to the task's init process. The daemon sends the terminal's size on it, and receives the descriptor to
which it writes the task's input.
"""

from __future__ import annotations

import fcntl
import os
import socket
import termios

from stackd.agent.executor.monitor.dns_sockets import send_with_sockets

LENGTH_BYTES = 4
_WINSIZE_BYTES = 8


class AttachedClient:
    """The supervising process's end of the connection to a client that is attached to a one-off command.

    Writes never block: output that the client has not read yet is buffered in `pending`.
    """

    def __init__(self) -> None:
        self._console, self.init_console = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.connection: socket.socket | None = None
        self.pending = b""

    def close_in_init(self) -> None:
        """Close the supervising process's end of the console socket in the task's init process, which inherited it through
        fork.
        """
        self._console.close()

    def accept(self, connection: socket.socket) -> None:
        """Reply to the daemon's `attach` request. Only the first one succeeds."""
        try:
            if self._console.fileno() >= 0:
                send_with_sockets(connection, b"attached\n", [self._console])
                self._console.close()
                self.connection = connection
                return
        except OSError:
            pass  # the daemon has disconnected
        connection.close()

    def write(self, stream: str, data: bytes) -> None:
        if self.connection is not None:
            self.pending += stream.encode() + len(data).to_bytes(LENGTH_BYTES, "big") + data
            self.flush()

    def flush(self) -> None:
        """Send as much buffered output as the attached client accepts without blocking.

        Discard it if the client has disconnected.
        """
        if self.connection is None or not self.pending:
            return
        try:
            self.pending = self.pending[self.connection.send(self.pending) :]
        except BlockingIOError:
            pass
        except OSError:
            self.connection, self.pending = None, b""

    def finish(self) -> None:
        """Wait until the attached client has read the remaining output, or has disconnected."""
        while self.connection is not None and self.pending:
            self.connection.setblocking(True)
            self.flush()


def hand_over_input(console: socket.socket, descriptor: int) -> None:
    """Send the file descriptor for the task's stdin from its init process to the daemon.

    If it is a terminal, first set it to the client's window size.
    """
    with console:
        try:
            size = console.recv(_WINSIZE_BYTES, socket.MSG_DONTWAIT)
            if len(size) == _WINSIZE_BYTES and os.isatty(descriptor):
                fcntl.ioctl(descriptor, termios.TIOCSWINSZ, size)
            socket.send_fds(console, [b"input"], [descriptor])
        except OSError:
            pass  # the client has gone, and the task is about to be stopped
