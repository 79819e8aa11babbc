"""The mirror process, which holds the lease and uploads the run, and the takeover by another host."""
