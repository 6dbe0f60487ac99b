"""`make suites-projects`: runs the network tests of libuv, Node and Twisted natively and under each trap generator."""
