"""Registry logins, images pushed to the cluster, and replication of image archives and mounted files between managers."""
