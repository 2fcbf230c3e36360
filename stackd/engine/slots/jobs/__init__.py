"""The runs and attempts of jobs."""
