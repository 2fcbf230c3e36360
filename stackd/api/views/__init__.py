"""The public representations ("views") of cluster objects, `stackd/v1`, which API clients and `-o json` see.

They use names instead of IDs, RFC 3339 times and strings for states, and never contain secrets. They are separate from the
stored records, so that the storage format can change.

Import the views from this package, which exports those of all its modules.
"""

# ruff: noqa: F403

from stackd.api.views.base import *
from stackd.api.views.cluster import *
from stackd.api.views.environments import *
from stackd.api.views.events import *
from stackd.api.views.files import *
from stackd.api.views.ingress import *
from stackd.api.views.mirrors import *
from stackd.api.views.networks import *
from stackd.api.views.nodes import *
from stackd.api.views.plans import *
from stackd.api.views.problems import *
from stackd.api.views.reasons import *
from stackd.api.views.rehearsals import *
from stackd.api.views.results import *
from stackd.api.views.runs import *
from stackd.api.views.services import *
from stackd.api.views.sources import *
from stackd.api.views.status import *
from stackd.api.views.volumes import *
