"""The number of an instance: it is part of the table's keys, of files' names and of what hosts tell each other."""

import pytest

from appswitch.model.service import instance_number, program_of


@pytest.mark.parametrize(
    ("program", "serial", "number"),
    [(5, 9, 0x5000009), (5, 0, 0x5000000), (7, 0x1234567, 0x7234567), (1 << 30, 0xFFFFFF, (1 << 54) + 0xFFFFFF)],
)
def test_the_number_of_an_instance(program: int, serial: int, number: int) -> None:
    assert instance_number(program, serial) == number
    assert program_of(number) == program
