"""`stackd node reboot`. `plan` and `checks` decide, `host` acts on a server, and `turn` takes one through the steps."""
