"""Commands that access running tasks on any node: `stackd exec`, `cp` and `stats`."""
