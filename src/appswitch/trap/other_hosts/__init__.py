"""The worker's connects and questions to other hosts."""
