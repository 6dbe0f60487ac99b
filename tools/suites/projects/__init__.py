"""`make check WHAT=suites-projects`: runs the network tests of libuv, Node and Twisted.

Each test runs natively and under each trap generator.
"""
