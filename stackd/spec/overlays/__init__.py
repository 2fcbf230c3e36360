"""The rules by which override files, included files and profiles change a document."""
