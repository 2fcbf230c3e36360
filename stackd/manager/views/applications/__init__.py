"""Views that follow one application in the dashboard: its state, its commits, their deployments and its variables."""
