"""The worker's part of applications: it brings browsers at opened ports to the right program."""
