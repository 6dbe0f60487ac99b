"""The transports, which carry out a connect() that routing has allowed.

On one host, `unix` replaces the caller's socket with one end of a Unix pair, and `tcp` connects it inside its own
namespace. `remote` reaches another host, `egress` the outside, and `gateway` the outside through an egress gateway.
Each works on an `Attempt`, which holds the caller's socket and replaces it. `background` covers connects that need an
answer from the network before the program may get a socket, and `full_queue` those that wait for queue space.
"""
