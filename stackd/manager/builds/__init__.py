"""The leader's side of a source's builder: it runs the wanted builds on that node, and follows them (design/builds)."""
