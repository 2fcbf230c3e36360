"""The cluster file: the table of its keys, and the reader, writer and schema that follow from it (design/sources)."""
