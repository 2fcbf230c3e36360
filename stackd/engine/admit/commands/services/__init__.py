"""Commands for single services and jobs, and for the networks, configs and secrets that they use."""
