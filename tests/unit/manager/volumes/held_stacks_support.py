"""Helpers that `test_held_stacks.py` shares with other tests."""

from stackd.spec.stack import BackupSettings
from tests.support.builders.engine import settings

BACKED_UP = settings(backup=BackupSettings(schedule="@daily", folders=("/data",)))
