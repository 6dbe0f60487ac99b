"""`make check WHAT=suites`: runs CPython's network tests natively and under AppSwitch, and compares the outcomes."""
