"""`make check WHAT=kernels`: the demo and the tests of trapped calls on Debian's kernels, in emulated machines."""
