"""The switch's part in policy: it keeps the versions, exchanges them with other hosts, and puts one in force."""
