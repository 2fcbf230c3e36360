"""Services, jobs and their tasks, and why they don't run."""
