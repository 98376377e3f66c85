"""An end-to-end demo on real processes."""
