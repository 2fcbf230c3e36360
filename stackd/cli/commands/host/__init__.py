"""Commands for the local host: run the daemon, install its systemd unit, check the host and open the dashboard."""
