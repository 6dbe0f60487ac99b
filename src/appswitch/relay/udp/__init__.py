"""Routes each UDP conversation once, and forwards its later datagrams."""
