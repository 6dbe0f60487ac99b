"""The descriptor number at which a process gets the copy of a listener."""

from appswitch.trap.inspection.socket_descriptors import MAX_COPIES
from appswitch.trap.listeners.visible_listeners import free_number


def test_copies_take_high_numbers_that_no_other_thread_is_about_to_get() -> None:
    assert free_number({0, 1, 2}, 1 << 20) == 1015
    assert free_number({0, 1, 2, 1015}, 1024) == 1014
    assert free_number({0, 1, 2}, 800) == 791
    assert free_number({0, 1, 2}, 256) is None
    assert free_number(range(600), 1024) is None
    assert free_number(range(1016 - MAX_COPIES, 1016), 1024) is None
