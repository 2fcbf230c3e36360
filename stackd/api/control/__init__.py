"""Methods and messages of the Control service, which clients call, with one module per feature."""
