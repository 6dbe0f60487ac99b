"""The relay's exchanges with the relays of other hosts: datagrams, and questions about new ports."""
