"""Task networking that both executors share: overlay interfaces, DNS, hosts files and port handling."""
