"""The files of a commit, a working tree or a directory, behind one interface."""
