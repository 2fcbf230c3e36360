"""The checks of the guarantees. They read what hosts run and what clients are told, and use none of the engine's judgements.

Every exception that a check makes goes through `Check.exempt`, and quotes its condition from the manual.
"""

from tests.explore.checks.aftermath import Aftermath
from tests.explore.checks.applications import Applications
from tests.explore.checks.availability import Availability
from tests.explore.checks.builders import Builders
from tests.explore.checks.corrections import Corrections
from tests.explore.checks.data import Data
from tests.explore.checks.endings import Endings
from tests.explore.checks.entries import Entries
from tests.explore.checks.gates import Gates, Previews
from tests.explore.checks.healing import Healing
from tests.explore.checks.health import Health
from tests.explore.checks.hints import Hints
from tests.explore.checks.holds import Holds, Retries
from tests.explore.checks.migrations import Migrations
from tests.explore.checks.pages import Pages
from tests.explore.checks.paths import Paths
from tests.explore.checks.placement import SharedFiles, Spreading
from tests.explore.checks.plans import Plans
from tests.explore.checks.ports import PublicPorts
from tests.explore.checks.quorum import Quorum
from tests.explore.checks.rebuilds import Rebuilds
from tests.explore.checks.requests import Requests
from tests.explore.checks.restores import Restores
from tests.explore.checks.results import Results
from tests.explore.checks.reverts import Groups, Reverts
from tests.explore.checks.rollbacks import Rollbacks
from tests.explore.checks.stops import Stops
from tests.explore.checks.verdicts import Verdicts
from tests.explore.checks.writes import Writes

JUDGE = (Results, Verdicts, Health, Reverts, Groups, Holds, Retries)
"""The checks that need no events from the simulator, and so also run on real daemons."""

CHECKS = (
    *JUDGE,
    Endings,
    Aftermath,
    Availability,
    Corrections,
    Rollbacks,
    Migrations,
    Gates,
    Previews,
    Plans,
    Stops,
    Healing,
    Requests,
    Pages,
    Entries,
    Applications,
    Quorum,
    SharedFiles,
    Spreading,
    PublicPorts,
    Paths,
    Builders,
    Rebuilds,
    Hints,
    Writes,
    Restores,
    Data,
)
"""`Restores` comes before `Data`, which accepts the rows that a database starts on."""
