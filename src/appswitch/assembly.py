"""Lists the features that each process of a switch runs, in the order in which the core calls them."""

from appswitch.switch.features import Features

FEATURES = Features()
