"""The secondary indexes and totals that are updated with each record, so that no decision needs a scan."""
