"""What the hosts of a cluster know of themselves and announce to each other, and when to fail over."""
