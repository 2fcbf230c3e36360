"""The orchestrators, restart logic, rolling updater and task reaper, which decide which tasks each service should have."""
