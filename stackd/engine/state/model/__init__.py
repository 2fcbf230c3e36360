"""The records of the replicated state.

Every record is frozen and encoded as an array, so new fields must come last and have a default. Every record has a `key` that
is unique in its table. Decisions and deadlines are stored in cluster time, and no record is a cache.

This package has the desired state that users and sources write (`Node`, `Service`, `Source`). Observed state (`NodeStatus`,
`TaskStatus`, `Rollout`, `SourceStatus`) is in `status`, so that a report never changes a version that a client has read. Enums
and nested records are in `values`.

Import the records of the modules below from this package, and those of a single feature from their own module.
"""

# ruff: noqa: F403

from stackd.engine.state.model.cluster import *
from stackd.engine.state.model.events import *
from stackd.engine.state.model.files import *
from stackd.engine.state.model.ingress import *
from stackd.engine.state.model.networks import *
from stackd.engine.state.model.row import *
from stackd.engine.state.model.services import *
from stackd.engine.state.model.sources import *
