"""Commands that deploy, retry, revert and remove stacks. Start with `deploy`."""
