"""The servers and the application of docs/operations/high-availability.md."""
