"""The public Python client: `from stackd import Client`.

Each call runs this package's command line with `-o json`, and decodes the result. So files, names, contexts and results follow
the same rules in both, and the calling program gets no gRPC threads, which are unsafe across a fork.
"""

from __future__ import annotations

import logging
import math
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from datetime import datetime, timedelta

import msgspec

from stackd.api.control.urls import UrlView
from stackd.api.views import EventView, LogLineView, PlanView, ProblemView, ServiceResultView, StatusView, WarningView
from stackd.base.errors import Position, StackdError


class ClientError(StackdError):
    """A failed call. `exit_code` is that of the command. `problems` has the causes of a failed or unfinished rollout, and
    `services` says what runs after a failed one.
    """

    exit_code: int = 1
    problems: tuple[ProblemView, ...] = ()
    services: tuple[ServiceResultView, ...] = ()


class _UsageError(ClientError, ValueError):
    """An argument that no command can take."""

    exit_code = 64


class ApplyResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of `Client.apply`. Only a call that has waited reports `converged` and `urls`."""

    revision: str
    changed: bool
    converged: bool
    services: tuple[str, ...]
    urls: tuple[UrlView, ...] = ()
    warnings: tuple[WarningView, ...] = ()


class Client:
    """A client of one cluster, which threads may share. It prints nothing, and raises ClientError.

    `host` and `context` mean what `--host` and `--context` do. Without them, it reaches the cluster that `stackd` would.
    `variables` are added to the environment from which stack files take `${NAME}`.
    """

    def __init__(self, host: str = "", *, context: str | None = None, variables: Mapping[str, str] | None = None) -> None:
        if context == "":  # usually an unset variable, which must not select another cluster
            raise _UsageError("cli.usage", "the context is empty", hint="omit it to reach the default cluster")
        self._variables = dict(variables or {})
        if host or context:
            self._variables["STACKD_HOST"] = host
        if context:
            if host and not host.startswith("tcp://"):
                raise _UsageError("cli.usage", f"a context requires a manager address (tcp://HOST), not {host}")
            self._variables["STACKD_CONTEXT"] = context  # may be a token, which other users could read in the arguments

    def status(self, stack: str = "") -> StatusView:
        """Return the health, sources and problems of the cluster, or of one stack."""
        return self._call(StatusView, "status", "--", *filter(None, [stack]))

    def plan(
        self, *paths: str | os.PathLike[str], name: str = "", environment: str = "", show_values: bool = False
    ) -> PlanView:
        """Return what deploying the files or directories would change. Raises ClientError if it would be refused.

        Values that may be secret are hidden, unless `show_values` is set.
        """
        return self._call(PlanView, "plan", *_files(paths, name, environment), *_options(show_values=show_values))

    def apply(
        self,
        *paths: str | os.PathLike[str],
        name: str = "",
        environment: str = "",
        wait: bool = True,
        timeout: float | None = None,
        revert: bool = False,
        yes: bool = False,
        adopt: bool = False,
        abandon_volumes: Iterable[str] = (),
        allow_older_commit: bool = False,
    ) -> ApplyResult:
        """Deploy the files or directories, and wait up to `timeout` seconds for the result.

        With `revert`, the cluster reverts a failed deployment. `yes` confirms what the command would ask about, such as the
        removal of a service. The remaining arguments settle hazards, like the command's options of these names.
        """
        options = _options(detach=not wait, timeout=_seconds(timeout), on_failure="revert" if revert else None, yes=yes)
        options += _options(adopt=adopt, allow_older_commit=allow_older_commit)
        options += (f"--abandon-volume={volume}" for volume in abandon_volumes)
        return self._call(ApplyResult, "apply", *_files(paths, name, environment), *options)

    def wait(self, *names: str, timeout: float | None = None) -> None:
        """Block until the stacks or services have converged; without names, all that aren't stopped."""
        self._call(object, "wait", *_options(timeout=_seconds(timeout)), "--", *names)

    def logs(
        self,
        name: str,
        *,
        follow: bool = False,
        tail: int | None = None,
        since: datetime | timedelta | None = None,
        grep: str = "",
    ) -> Generator[LogLineView]:
        """Yield the log lines of a stack, service or task. An item with a `warning` reports logs that can't be read."""
        options = _options(output="json", follow=follow, tail=tail, since=since, grep=grep)
        return self._stream(LogLineView, "logs", *options, "--", name)

    def events(self, name: str = "", *, follow: bool = False, after: int = 0, audit: bool = False) -> Generator[EventView]:
        """Yield the retained events of the cluster, a stack or a service whose `seq` is above `after`, oldest first."""
        options = _options(output="jsonl", follow=follow, after=after, audit=audit)
        return self._stream(EventView, "events", *options, "--", *filter(None, [name]))

    def _call[T](self, kind: type[T], command: str, *arguments: str) -> T:
        with _own_errors(f"run `stackd {command}`"):
            return msgspec.json.decode(b"".join(self._run(command, "--output=json", *arguments)), type=kind)

    def _stream[T](self, kind: type[T], *arguments: str) -> Generator[T]:
        with _own_errors(f"run `stackd {arguments[0]}`"), closing(self._run(*arguments)) as lines:
            yield from map(msgspec.json.Decoder(kind).decode, lines)

    def _run(self, *arguments: str) -> Generator[bytes]:
        """Yield the lines that a command prints. Closing the generator ends the command."""
        command = (sys.executable, "-P", "-m", "stackd.cli", *arguments)  # -P: import nothing from the working directory
        environment = {**os.environ, **self._variables, "PYTHONIOENCODING": "utf-8"}
        with (
            tempfile.TemporaryFile() as errors,
            subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors, env=environment
            ) as child,
        ):
            assert child.stdout is not None
            try:
                yield from child.stdout
                exit_code = child.wait()
                errors.seek(0)
                stderr = errors.read().decode(errors="replace").strip()
                if exit_code:
                    raise _error(arguments[0], exit_code, stderr)
                for warning in re.findall(r"^warning: (.*(?:\n  hint: .*)?)", stderr, re.MULTILINE):
                    logging.getLogger(__name__).warning("%s", warning)
            finally:
                child.kill()


@contextmanager
def _own_errors(action: str) -> Iterator[None]:
    """Raise ClientError for an argument that can't be passed, a command that can't start, and output that can't be read."""
    try:
        yield
    except (OSError, msgspec.DecodeError) as error:
        raise ClientError("cli.error", f"cannot {action}: {error}") from error
    except (ValueError, OverflowError) as error:
        raise _UsageError("cli.usage", f"cannot {action}: {error}") from error


class _ErrorDocument(msgspec.Struct):
    code: str
    message: str
    hint: str = ""
    file: str = ""
    line: int = 0
    column: int = 0
    problems: tuple[ProblemView, ...] = ()
    services: tuple[ServiceResultView, ...] = ()


def _error(command: str, exit_code: int, stderr: str) -> ClientError:
    """Decode the error document that ends a failed command's stderr. A command that has crashed prints none."""
    try:
        found = msgspec.json.decode(stderr.rpartition("\n")[2], type=_ErrorDocument)
    except msgspec.DecodeError:
        found = _ErrorDocument("cli.error", f"`stackd {command}` ended with status {exit_code}: {stderr[-2000:]}")
    position = Position(found.file, found.line, found.column) if found.file else None
    error = ClientError(found.code, found.message, position=position, hint=found.hint or None)
    error.exit_code = exit_code
    error.problems = found.problems
    error.services = found.services
    return error


def _files(paths: Sequence[str | os.PathLike[str]], name: str, environment: str) -> list[str]:
    return [*(f"--file={os.fspath(path)}" for path in paths), *_options(project_name=name, environment=environment)]


@_own_errors("use the timeout")
def _seconds(seconds: float | None) -> timedelta | None:
    return None if seconds is None else timedelta(seconds=seconds)


@_own_errors("format an argument")
def _options(**values: str | int | datetime | timedelta | None) -> list[str]:
    """Format options as single arguments, so that no value is taken for another option."""
    options = []
    for name, value in values.items():
        option = f"--{name.replace('_', '-')}"
        match value:
            case None | False | "":
                pass
            case True:
                options.append(option)
            case datetime():
                options.append(f"{option}={value.astimezone().isoformat()}")
            case timedelta():
                options.append(f"{option}={math.ceil(value / timedelta(milliseconds=1))}ms")
            case _:
                options.append(f"{option}={value}")
    return options
