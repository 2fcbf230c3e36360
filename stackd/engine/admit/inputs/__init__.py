"""The inputs that the leader passes to the orchestration engine: client commands, node reports and expired timers.

Inputs mark the objects to reconcile; the facts come from the cluster state. A command with an outdated version, a missing
object or a conflict gets a `Rejected` reply and changes nothing. Inputs are not stored, only the resulting transaction is.

Import the inputs from this package, which exports those of all its modules.
"""

# ruff: noqa: F403

from stackd.engine.admit.inputs.answers import *
from stackd.engine.admit.inputs.audit import *
from stackd.engine.admit.inputs.backups import *
from stackd.engine.admit.inputs.builds import *
from stackd.engine.admit.inputs.canary import *
from stackd.engine.admit.inputs.certificates import *
from stackd.engine.admit.inputs.cluster import *
from stackd.engine.admit.inputs.cluster_file import *
from stackd.engine.admit.inputs.data_identity import *
from stackd.engine.admit.inputs.data_operations import *
from stackd.engine.admit.inputs.entry_dns import *
from stackd.engine.admit.inputs.images import *
from stackd.engine.admit.inputs.keys import *
from stackd.engine.admit.inputs.mirrors import *
from stackd.engine.admit.inputs.nodes import *
from stackd.engine.admit.inputs.objects import *
from stackd.engine.admit.inputs.promotion import *
from stackd.engine.admit.inputs.reconcile import *
from stackd.engine.admit.inputs.replies import *
from stackd.engine.admit.inputs.runs import *
from stackd.engine.admit.inputs.services import *
from stackd.engine.admit.inputs.sign_ins import *
from stackd.engine.admit.inputs.sources import *
from stackd.engine.admit.inputs.stacks import *
from stackd.engine.admit.inputs.union import *
from stackd.engine.admit.inputs.users import *
from stackd.engine.admit.inputs.volumes import *
