"""The builds that a commit asks for, and the files that go into them."""
