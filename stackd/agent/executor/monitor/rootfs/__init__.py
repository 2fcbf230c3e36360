"""Setup of a task's root filesystem inside its mount namespace: overlays, volumes, devices, /proc, /sys and users."""
