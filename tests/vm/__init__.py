"""Tests on virtual machines that run Debian 13 with systemd, cgroup v2 and AppArmor. `make test-vm` runs them."""
