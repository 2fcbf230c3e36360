"""Commands for builds, pushed images and registry credentials."""
