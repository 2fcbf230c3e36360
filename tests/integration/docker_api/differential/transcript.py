"""Recording of one server's answers, with the values that differ by nature masked, and comparison of two recordings."""

from __future__ import annotations

import copy
import json
import re
from typing import Any, NamedTuple

from tests.integration.docker_api.differential.coverage import features_of
from tests.support.clients.docker_api import ApiClient
from tests.support.hosts.node import WAIT_SECONDS, poll_until

ABSENT = "<absent>"

_MASKS = (
    (re.compile(r"(?!0001)\d{4}-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)"), "<time>"),
    (re.compile(r"\b[0-9a-f]{64}\b|\b[0-9a-z]{25}\b"), "<id>"),
    (re.compile(r"\b(?!10\.99\.)\d+\.\d+\.\d+\.\d+(/\d+)?"), "<address>"),  # scenarios choose their own addresses in 10.99/16
    (re.compile(r"\b\d{10}\.\d+"), "<time>"),
    (re.compile(r"(?s)^-----BEGIN.*"), "<pem>"),
)
_VARYING = {"Index", "time", "timeNano", "PID", "CertIssuerSubject", "CertIssuerPublicKey"}
_VARYING |= {"com.docker.network.driver.overlay.vxlanid_list"}


class Mismatch(NamedTuple):
    """A value at `path` in the answer to the request called `label` that differs between Swarm and stackd."""

    label: str
    path: str
    swarm: Any
    stackd: Any

    def __str__(self):
        return f"{self.label} | {self.path} | Swarm: {json.dumps(self.swarm)[:220]} | stackd: {json.dumps(self.stackd)[:220]}"


class Transcript:
    """A client that records each answer under a label. `api` sends requests without recording them."""

    def __init__(self, api: ApiClient):
        self.api = api
        self.answers = {}
        self.requests = set()
        """The recorded requests in the notation of `coverage`."""
        self._names = {}

    def through(self, api: ApiClient):
        """Return a client for another node that records into this transcript."""
        other = copy.copy(self)
        other.api = api
        return other

    def call(self, label, method, path, body=None, /, *, only=None, with_headers=(), headers=None, **query):
        """Send a request, record its status and body, and return the body. `only` reduces a successful body first."""
        answer = self.api.request(method, path, body, headers=headers, **query)
        self.requests |= features_of(method, path, query)
        if answer.status == 201:
            self.name(answer.body.get("ID") or answer.body["Id"], body.get("Name") or "unnamed")
        shown = only(answer.body) if only is not None and answer.status < 400 else answer.body
        self.note(label, {"status": answer.status, "body": shown, **{name: answer.headers.get(name) for name in with_headers}})
        return answer.body

    def get(self, label, path, /, **options):
        return self.call(label, "GET", path, **options)

    def note(self, label, value):
        """Record an observation."""
        assert label not in self.answers, label
        self.answers[label] = self._mask(value)

    def name(self, identifier, name):
        """Show `identifier` as the object's name from now on, so that references to different objects stay different."""
        self._names[identifier] = f"<{name}>"

    def names_of(self, identifiers):
        return [self._names[identifier] for identifier in identifiers if identifier in self._names]

    def version(self, path):
        return self.api.get(path)["Version"]["Index"]

    def update(self, label, path, body, **query):
        """Update the object at `path`. The request is repeated if the server changes the object in between."""

        def is_accepted():
            self.answers.pop(label, None)
            return "out of sequence" not in str(
                self.call(label, "POST", f"{path}/update", body, version=self.version(path), **query)
            )

        self.wait(is_accepted)

    def wait(self, condition):
        return poll_until(
            condition, "a condition of a scenario", WAIT_SECONDS, lambda: f"last answer: {list(self.answers)[-1:]}"
        )

    def _mask(self, value):
        if isinstance(value, dict):
            return {self._mask(key): "<varies>" if key in _VARYING else self._mask(item) for key, item in value.items()}
        if isinstance(value, list | tuple):
            return [self._mask(item) for item in value]
        if isinstance(value, bytes):
            value = value.decode("latin-1")
        if isinstance(value, str):
            for pattern, mask in _MASKS:
                value = pattern.sub(lambda found, mask=mask: self._names.get(found[0], mask), value)
        return value


def mismatches(swarm: Transcript, stackd: Transcript):
    """Return the differences between two recordings. stackd may append a hint to an error message."""
    labels = {**swarm.answers, **stackd.answers}
    pairs = ((label, swarm.answers.get(label, ABSENT), stackd.answers.get(label, ABSENT)) for label in labels)
    return [Mismatch(label, *found) for label, theirs, ours in pairs for found in _compare("", theirs, ours)]


def _compare(path, theirs, ours):
    if isinstance(theirs, dict) and isinstance(ours, dict):
        for key in {**theirs, **ours}:
            yield from _compare(f"{path}.{key}".lstrip("."), theirs.get(key, ABSENT), ours.get(key, ABSENT))
    elif isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        for pair in zip(theirs, ours, strict=True):
            yield from _compare(f"{path}[]", *pair)
    elif path in ("body.message", "body.Status.Err") and ABSENT not in (theirs, ours):
        if not ours.lower().startswith(theirs.lower().strip()):  # Docker's releases differ in the case of the first letter
            yield path, theirs, ours
    elif theirs != ours:
        yield path, theirs, ours
