"""The child process of `dns_provider`. After a failure, it prints the cause in one line and exits with 1."""

from __future__ import annotations

import argparse
import difflib
import json
import logging
import logging.handlers
import os
import re
import signal
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib.util import find_spec
from typing import Any
from urllib.parse import quote_plus

import dns.resolver
from lexicon._private import discovery  # the public client can't list options
from lexicon.config import ConfigResolver

from stackd.ingress.address_records import (
    DEFAULT_TTL_SECONDS,
    AddressEdit,
    Listing,
    RecordError,
    edit_addresses,
    read_addresses,
)
from stackd.ingress.dynamic_updates import DynamicZone

_COMMON_OPTIONS = ("ttl", "zone")
_NOT_FOR_ACME = ("auto", "localzone")
"""Providers that would let the writer of the secret choose another provider, or a file to edit on the leader."""


def _provider_class(name: str) -> Any:
    known = [one for one in discovery.find_providers() if one not in _NOT_FOR_ACME]
    if name not in known:
        similar = ["ddns"] if name == "rfc2136" else difflib.get_close_matches(name, known, cutoff=0.3)
        sys.exit(f"there is no such provider; similar names: {', '.join(similar) or 'none'}")
    missing = discovery.find_missing_extras(name)
    if missing and find_spec("pip") is None:
        sys.exit("it needs packages that this installation lacks; use `stackd cluster update --acme-hook PROGRAM` instead")
    if missing:
        sys.exit(f"it needs more packages; run `{sys.executable} -m pip install 'dns-lexicon[{name}]'` on every manager")
    return discovery.load_provider_module(name).Provider


def _parser(provider_class: Any) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser()
    provider_class.configure_parser(parser)
    return parser


def _with_defaults(provider_class: Any, options: Mapping[str, str]) -> dict[str, Any]:
    defaults = vars(_parser(provider_class).parse_args([]))
    if options.keys() - {*defaults, *_COMMON_OPTIONS}:  # a mistyped line may have a token where its name belongs
        sys.exit(f"the secret has an unknown option; the options are {', '.join((*defaults, *_COMMON_OPTIONS))}")
    if not options.get("ttl", "0").isdecimal():
        sys.exit("the option ttl is not a number of seconds")
    flags = {name: value.lower() in ("1", "true", "yes") for name, value in options.items() if defaults.get(name) is False}
    return {**defaults, **options, **flags}


@contextmanager
def _connect(name: str, provider_class: Any, options: Mapping[str, str], record: str, ttl_seconds: int | None) -> Iterator[Any]:
    """Provide an authenticated client for the zone of `record`."""
    own = _with_defaults(provider_class, options)
    zone = options.get("zone") or dns.resolver.zone_for_name(record).to_text()
    common = {"provider_name": name, "domain": zone.rstrip("."), "ttl": ttl_seconds}
    config = ConfigResolver()  # type: ignore[no-untyped-call]
    provider = provider_class(config.with_dict({**common, name: own | common}))  # ddns reads the domain as its own
    provider.authenticate()
    try:
        yield provider
    finally:
        provider.cleanup()


def _edit_challenge(name: str, provider_class: Any, options: Mapping[str, str], arguments: Sequence[str]) -> None:
    action, record, text = arguments
    with _connect(name, provider_class, options, record, int(options.get("ttl", 0)) or None) as provider:
        edit = provider.create_record if action == "present" else provider.delete_record
        if edit(rtype="TXT", name=record, content=text) is False:
            raise RuntimeError(f"the provider refused to change {record}")


def _edit_addresses(name: str, provider_class: Any, options: Mapping[str, str], work: Mapping[str, Any]) -> Listing:
    _end_at(work["deadline"])
    if (zone := options.get("zone")) and not f".{work['name']}".endswith(f".{zone.lower().rstrip('.')}"):
        raise RecordError(f"{work['name']} is not in the zone {zone}")  # lexicon would append the zone to the name
    ttl_seconds = int(options.get("ttl", 0)) or DEFAULT_TTL_SECONDS
    with _connect(name, provider_class, options, work["name"], ttl_seconds) as provider:
        client = DynamicZone(provider.zone, provider.endpoint, provider.keyring, ttl_seconds) if name == "ddns" else provider
        if work["edit"] is None:
            return read_addresses(client, work["name"], ttl_seconds)
        return edit_addresses(client, work["name"], ttl_seconds, AddressEdit(*work["edit"]))


def _end_at(deadline: float) -> None:
    """Exit at this time, after which another leader may be editing the records. A provider could catch an exception."""

    def end(*_: object) -> None:
        os.write(sys.stderr.fileno(), b"\ntimed out\n")
        os._exit(1)

    seconds = deadline - time.time()
    if seconds <= 0:
        end()
    signal.signal(signal.SIGALRM, end)
    signal.setitimer(signal.ITIMER_REAL, seconds)


def without_credentials(message: str, options: Mapping[str, str]) -> str:
    """Return an error in one line that viewers may see. Some providers put their token into the URL, which errors quote."""
    for value in sorted((value for name, value in options.items() if value and name not in _COMMON_OPTIONS), key=len)[::-1]:
        message = message.replace(value, "***").replace(quote_plus(value), "***")
    return " ".join(re.sub(r"\?\S+", "", message).split())


def _explanations(error: BaseException | None) -> Iterator[str]:
    """Yield an error and those that led to it, each with the body of the HTTP response that caused it."""
    while error is not None:
        yield from filter(None, (type(error).__name__, str(error), getattr(getattr(error, "response", None), "text", "")))
        error = error.__cause__ or error.__context__


def _first_logged(records: Sequence[logging.LogRecord]) -> Iterator[str]:
    for record in records[:1]:
        yield record.getMessage()
        yield from _explanations(record.exc_info[1] if record.exc_info else None)


def _doubts(provider_class: Any, options: Mapping[str, str]) -> Iterator[str]:
    """Yield likely mistakes in the options. They only explain a failure: a provider may accept more than it declares."""
    declared = {one.dest: one.choices for one in _parser(provider_class)._actions}
    if (logins := [name for name in declared if name.startswith("auth_")]) and options.keys().isdisjoint(logins):
        yield f"the secret has none of {', '.join(logins)}"
    for name, value in options.items():
        if (choices := declared.get(name)) and value not in choices:
            yield f"{name} is not one of {', '.join(map(str, choices))}"


def main() -> None:
    name, options, work = json.load(sys.stdin)
    logged = logging.handlers.BufferingHandler(capacity=sys.maxsize)  # some providers only log why they fail
    logging.basicConfig(handlers=[logged], level=logging.ERROR)
    provider_class = _provider_class(name)
    try:
        _with_defaults(provider_class, options)  # without any work, that is the whole check
        if "name" in work:
            print(f"\n{json.dumps(_edit_addresses(name, provider_class, options, work))}")
        elif work["challenge"]:
            _edit_challenge(name, provider_class, options, work["challenge"])
    except RecordError as error:
        sys.exit(without_credentials(": ".join((str(error), *_first_logged(logged.buffer))), options))
    except Exception as error:  # each provider raises its own
        cause = ": ".join((*_explanations(error), *_first_logged(logged.buffer)))
        sys.exit("; ".join((*_doubts(provider_class, options), without_credentials(cause, options))))


if __name__ == "__main__":
    main()
