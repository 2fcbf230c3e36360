"""The rolling updater, which brings the replicas of a service to its newest version."""
