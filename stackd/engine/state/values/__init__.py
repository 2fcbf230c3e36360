"""Enums and nested value types used in the stored records.

These types have no key or table of their own. The rules for the rows in `model` and `status` apply: they are frozen and encoded
as arrays, so new fields must come last and have a default.

Import the types of the modules below from this package, and those of a single feature from their own module.
"""

# ruff: noqa: F403

from stackd.engine.state.values.images import *
from stackd.engine.state.values.ingress import *
from stackd.engine.state.values.keys import *
from stackd.engine.state.values.nodes import *
from stackd.engine.state.values.notifications import *
from stackd.engine.state.values.principals import *
from stackd.engine.state.values.revisions import *
from stackd.engine.state.values.services import *
from stackd.engine.state.values.sources import *
from stackd.engine.state.values.stacks import *
from stackd.engine.state.values.volumes import *
