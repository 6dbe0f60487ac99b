"""Real programs through every transport: `make check WHAT=compat` writes docs/results/compatibility.md."""
