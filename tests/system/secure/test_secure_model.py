"""One short sequence of the model in cluster_model.py. long_secure_model.py has many longer ones."""

import pytest

from system.secure import cluster_model

pytestmark = [pytest.mark.slow, pytest.mark.starts_first]

SEED = 1


def test_nothing_is_in_the_clear_and_up_means_that_data_passes(hosts, udp_on):
    steps = ["join", "rotate", "move", "partition", "firewall", "reboot"]  # the join needs a removal first
    cluster_model.run(hosts, udp_on, SEED, 3, [steps])
