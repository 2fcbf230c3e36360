"""A planted bug for each guarantee about releases. tests/explore/test_search.py checks that the search finds them."""

from typing import NamedTuple

from tests.mutants.planted import Bug


class Mutant(NamedTuple):
    """A bug that violates `guarantee`, with the shape and the operations among whose pairs the search must find that."""

    guarantee: int
    bug: Bug
    shape: str
    operations: tuple[str, ...]


def _returns(value):
    return lambda _original: lambda *_, **__: value


MUTANTS = (
    Mutant(
        1,
        Bug("a new service has no deadline", "stackd.engine.outcome.deadlines:_allowed_time", _returns(0)),
        "stop-first",
        ("bad-service",),
    ),
    Mutant(
        2,
        Bug("every version counts as proven", "stackd.engine.slots.readiness:proves", _returns(True)),
        "docker",
        ("late-crash",),
    ),
    Mutant(
        3,
        Bug("a replica without a node blocks the update", "stackd.engine.update.replicas:_lacks_node", _returns(False)),
        "one-per-node",
        ("drain",),
    ),
    Mutant(
        4,
        Bug("every version counts as having worked", "stackd.engine.update.versions:has_worked", _returns(True)),
        "auto-rollback",
        ("unplaceable",),
    ),
    Mutant(
        5,
        Bug("a change doesn't wait for a migration", "stackd.engine.slots.jobs.attempts:may_be_running", _returns(False)),
        "pipeline",
        ("good",),
    ),
    Mutant(
        6,
        Bug("scaling counts as no change", "stackd.engine.admit.commit_effects:_definition", lambda _: lambda one: one.spec),
        "approval",
        ("scale-up",),
    ),
    Mutant(
        11,
        Bug("no task has to listen", "stackd.manager.dispatcher.assignments:awaited_ports", _returns(None)),
        "usual",
        ("good",),
    ),
    Mutant(
        11,
        Bug("no request waits", "stackd.engine.slots.routes.request_waits:_is_expected", _returns(False)),
        "usual.volume",
        ("good",),
    ),
    Mutant(
        11,
        Bug("no inner tier has to listen", "stackd.engine.orchestrate.served_ports:_awaited_inner_ports", _returns(None)),
        "application",
        ("restart",),
    ),
    Mutant(
        11,
        Bug("no connection waits while a tier loads", "stackd.engine.slots.routes.request_waits:is_loading", _returns(False)),
        "application",
        ("database-change",),
    ),
)
