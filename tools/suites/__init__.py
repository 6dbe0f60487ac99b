"""`make suites`: runs CPython's network tests natively and under AppSwitch, and compares each test's outcomes."""
