"""Completes the plans of a 2.0 daemon, which starts the helpers of an upgraded package until it is restarted.

Otherwise its health checks would fail meanwhile, and healthy tasks would be replaced.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def with_new_fields(fields: dict[str, Any]) -> dict[str, Any]:
    """Return a marshalled MonitorPlan with the fields that 2.0 lacks, set to what it did."""
    return {"container": "", "is_volatile": True, **fields, "rights": {"umask": 0o022, **fields["rights"]}}
