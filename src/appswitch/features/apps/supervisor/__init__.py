"""The supervisor's part of applications: the focus, opened ports, and the runner's query."""
