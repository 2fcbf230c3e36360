"""The search for violations of guarantee 7: a database whose rows are on simulated disks and in a simulated backup target."""
