"""Socket addresses, options and queues, and the kernel's lists of sockets."""
