"""Registry logins, images pushed to the cluster, and replication of content between managers."""
