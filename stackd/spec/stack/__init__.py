"""The typed, resolved form of a stack file, which all later layers use.

A `TaskSpec` holds exactly the settings whose change replaces tasks. `ServiceSpec` adds those that change in place (replicas,
update settings, service labels). SwarmKit makes the same split (semantics 8). Specs are compared by digest
(`spec/stack/digest.py`), never field by field.

Import the records from this package, which exports those of the five modules below.
"""

# ruff: noqa: F403

from stackd.spec.stack.container import *
from stackd.spec.stack.objects import *
from stackd.spec.stack.routes import *
from stackd.spec.stack.service import *
from stackd.spec.stack.task import *
